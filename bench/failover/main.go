// Command failover measures what clients see when something breaks: dengine, and
// the rivals that are installed, side by side. It is run by "make failover", from
// the repository's root. It exits with 1 where a request through dengine failed,
// or an acknowledged write was lost or executed twice.
//
// With --hostile, it measures what other clients see of a hostile client ("make hostile").
package main

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

func main() {
	failover.AssistIfAsked(os.Args[1:])
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

// options are what the command line says.
type options struct {
	kills      int
	rivalKills int
	faults     string
	fronts     string
	limits     bool
	hostile    bool
	out        string
	testdata   string
}

func parse(args []string, stderr io.Writer) (o options, err error) {
	f := flag.NewFlagSet("failover", flag.ContinueOnError)
	f.IntVar(&o.kills, "kills", 0, "attempts for each fault; 0: as many as each one has by default")
	f.IntVar(&o.rivalKills, "rival-kills", 5, "attempts for each fault through other proxies, at most")
	f.StringVar(&o.faults, "fault", "", "faults to cause, separated by commas; empty: all")
	f.StringVar(&o.fronts, "front", "", "what to measure through, separated by commas; empty: all")
	f.BoolVar(&o.limits, "limits", false, "fail also where a stall is over its limit")
	f.BoolVar(&o.hostile, "hostile", false, "measure what other clients see while one client tries to use up a resource, instead of faults")
	f.StringVar(&o.out, "out", filepath.Join("bench", "results", "failover.json"), "file for the results")
	f.StringVar(&o.testdata, "testdata", "testdata", "directory of the proxies' configurations")
	return o, benchmark.ParseFlags(f, args, stderr)
}

func run(args []string, stdout, stderr io.Writer) int {
	return benchmark.Run("failover", stderr, func() (func(*harness.Program) error, error) {
		o, err := parse(args, stderr)
		if err != nil {
			return nil, err
		}
		if o.hostile {
			return planAttacks(o, stdout)
		}
		setups, err := plan(o)
		return func(p *harness.Program) error { return measure(p, o, setups, stdout) }, err
	})
}

// planAttacks returns the measurement of attacks. --fault and --front choose rows of the table.
func planAttacks(o options, stdout io.Writer) (func(*harness.Program) error, error) {
	attacks, err := benchmark.Choose(o.faults, failover.Attacks(), func(a failover.Attack) string { return a.Name })
	if err != nil {
		return nil, fmt.Errorf("--fault: %w", err)
	}
	fronts, err := benchmark.Choose(cmp.Or(o.fronts, "dengine,haproxy-tuned"), failover.Fronts(), func(f failover.Front) string { return f.Name })
	if err != nil {
		return nil, fmt.Errorf("--front: %w", err)
	}
	return func(p *harness.Program) error {
		var rows []failover.Attacked
		var bad []string
		for _, f := range fronts {
			problem := p.Run(f.Name, func(p *harness.Program) {
				rows = append(rows, failover.MeasureAttacks(p, f, attacks, o.testdata)...)
			})
			if problem != "" {
				bad = append(bad, f.What+": "+problem)
			}
		}
		for _, r := range rows {
			if why := r.Over(); why != "" && !r.Front.Rival() {
				bad = append(bad, fmt.Sprintf("%s through %s: %s", r.Attack.Name, r.Front.What, why))
			}
		}
		fmt.Fprint(stdout, failover.AttackTable(rows))
		if len(bad) > 0 {
			return fmt.Errorf("not as promised:\n  %s", strings.Join(bad, "\n  "))
		}
		return nil
	}, nil
}

// measure runs every setup, one after the other, and reports.
func measure(p *harness.Program, o options, setups []failover.Setup, stdout io.Writer) error {
	result := failover.Result{
		Date: time.Now().UTC().Truncate(time.Second), Command: command(o),
		Machine: benchmark.ThisMachine(), Load: setups[0].Load, Fronts: map[string]string{},
	}
	missing := map[string]error{}
	for _, s := range setups {
		if s.Front.Rival() && result.Fronts[s.Front.Name] == "" && missing[s.Front.Name] == nil {
			v, err := s.Front.Version()
			if err != nil {
				missing[s.Front.Name] = err
				p.Logf("*** NOT MEASURED: %s: %v", s.Front.What, err)
			} else {
				result.Fronts[s.Front.Name] = v
			}
		}
		result.Rows = append(result.Rows, one(p, s, missing[s.Front.Name], result.Rows))
	}
	if err := benchmark.Save(o.out, result); err != nil {
		return err
	}
	if err := failover.WriteTable(stdout, result.Rows); err != nil {
		return fmt.Errorf("write the table: %w", err)
	}
	fmt.Fprintf(stdout, "\nThe same as JSON: %s\n", o.out)
	if bad := verdict(setups, result.Rows, o.limits); len(bad) > 0 {
		return fmt.Errorf("not as promised:\n  %s", strings.Join(bad, "\n  "))
	}
	return nil
}

// one measures one setup and compares it with its limits, and with its front's
// control among the rows so far.
func one(p *harness.Program, s failover.Setup, missing error, soFar []failover.Row) failover.Row {
	if missing != nil {
		return failover.Unmeasured(s, missing.Error())
	}
	var row failover.Row
	problem := p.Run(s.Fault.Name+" through "+s.Front.Name, func(p *harness.Program) {
		row = failover.Measure(p, s)
		if why := judge(s, row); why != "" {
			p.Errorf("%s", why) // the logs are kept then
		}
	})
	if row.Attempts == 0 {
		line, _, _ := strings.Cut(problem, "\n") // the rest, a log perhaps, was printed
		return failover.Unmeasured(s, line)
	}
	var control *failover.Row
	for i, r := range soFar {
		if r.Fault == failover.Control && r.Front == row.Front {
			control = &soFar[i]
		}
	}
	if !s.Front.Rival() { // the limits are dengine's own
		row.Compare(s.Fault.Limit, control)
	}
	return row
}

// judge returns what is wrong with a row: a lost write behind any proxy, and any failed request
// behind dengine-lb.
func judge(s failover.Setup, r failover.Row) string {
	if r.Lost > 0 || (!s.Front.Rival() && r.Bad()) {
		return fmt.Sprintf("%s through %s: failed %d writes and %d reads, lost %d, doubled %d%s",
			r.Fault, r.Front, r.Failed, r.FailedReads, r.Lost, r.Doubled, because(r.Problem))
	}
	return ""
}

func because(problem string) string {
	if problem == "" {
		return ""
	}
	return "; not measured: " + problem
}

func verdict(setups []failover.Setup, rows []failover.Row, limits bool) (bad []string) {
	for i, r := range rows {
		if why := judge(setups[i], r); why != "" {
			bad = append(bad, why)
		}
		if limits {
			for _, over := range r.Over {
				bad = append(bad, fmt.Sprintf("%s through %s: %s", r.Fault, r.Front, over))
			}
		}
	}
	return bad
}

// command is how to run the same again.
func command(o options) string {
	out := "make failover"
	if o.kills > 0 {
		out += fmt.Sprintf(" KILLS=%d", o.kills)
	}
	if o.faults != "" {
		out += " FAULT=" + o.faults
	}
	if o.fronts != "" {
		out += " FRONT=" + o.fronts
	}
	return out
}

// plan is what to measure, in which order: one fault through all fronts, then the
// next.
func plan(o options) ([]failover.Setup, error) {
	if o.kills < 0 || o.rivalKills < 1 {
		return nil, fmt.Errorf("--kills %d, --rival-kills %d: want at least 0, and at least 1", o.kills, o.rivalKills)
	}
	faults, err := benchmark.Choose(o.faults, failover.Faults(), func(f failover.Fault) string { return f.Name })
	if err != nil {
		return nil, fmt.Errorf("--fault: %w", err)
	}
	fronts, err := benchmark.Choose(o.fronts, failover.Fronts(), func(f failover.Front) string { return f.Name })
	if err != nil {
		return nil, fmt.Errorf("--front: %w", err)
	}
	var out []failover.Setup
	for _, fault := range faults {
		if fault.Extra && o.faults == "" {
			continue
		}
		for _, front := range fronts {
			if (front.Rival() || front.TLS) && !fault.Rivals {
				continue
			}
			out = append(out, failover.Setup{
				Fault: fault, Front: front, Attempts: attempts(o, fault, front),
				Load: failover.Clients(400, 100), Settle: failover.Settle, Testdata: o.testdata,
			})
		}
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("nothing to measure: other fronts than dengine are measured only with faults that need no help from the nodes")
	}
	return out, nil
}

func attempts(o options, fault failover.Fault, front failover.Front) int {
	n := fault.Attempts
	if o.kills > 0 {
		n = o.kills
	}
	if front.Rival() {
		n = min(n, o.rivalKills)
	}
	return n
}
