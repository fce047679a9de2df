package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/stats"
)

// A suite is a set of related benchmarks with its own results, tables and chart in bench/results.
type suite struct {
	name    string // also the base name of the result files
	intro   string // Markdown that precedes the tables; may be empty
	seconds int    // default duration of each measurement
	groups  []group
	partial bool // only some groups were selected, so don't overwrite the full results
	targets func() []benchmark.Target

	// versions returns the versions of the competing systems and lists any that are not installed.
	versions func() (versions map[string]string, missing []string)
	tables   func(benchmark.Result) string          // renders the results as Markdown
	chart    func(benchmark.Result) benchmark.Chart // nil if the suite has no chart
}

// serverCapacityIntro introduces the suites that compare our load generator with etcd's full
// client.
const serverCapacityIntro = "**Server capacity.** dengine is driven by a minimal load generator and etcd by its Go client. " +
	"For what a Go program gets, see [the client comparison](clients.md).\n\n"

// A group is a set of measurements that run against the same servers. Fresh servers are started for
// each round.
type group struct {
	name string
	run  func(*bench, harness.T)
}

// suites returns all the suites in the order they are run. sizes lists the key counts for the scale
// suite.
func suites(sizes []int) []suite {
	return []suite{readSuite(), writeSuite(), clientSuite(), transactionSuite(), proxySuite(), scaleSuite(sizes)}
}

// selectSuites returns the suites and groups named in a comma-separated list, or all of them if the
// list is empty.
func selectSuites(list string, all []suite) ([]suite, error) {
	type unit struct {
		name  string
		suite int
	}
	var units []unit
	for i, s := range all {
		units = append(units, unit{s.name, i})
		for _, g := range s.groups {
			units = append(units, unit{g.name, i})
		}
	}

	wanted, err := cmdline.Choose(list, units, func(u unit) string { return u.name })
	if err != nil {
		return nil, err
	}

	var out []suite
	for i, s := range all {
		if !slices.Contains(wanted, unit{s.name, i}) {
			s.partial = true
			s.groups = slices.DeleteFunc(slices.Clone(s.groups), func(g group) bool {
				return !slices.Contains(wanted, unit{g.name, i})
			})
		}
		if len(s.groups) > 0 {
			out = append(out, s)
		}
	}
	return out, nil
}

// measure runs each of the suite's groups once per round.
func (s suite) measure(p *harness.Program, o options) benchmark.Result {
	seconds := o.seconds
	if seconds == 0 {
		seconds = s.seconds
	}

	result := benchmark.Result{
		Date: time.Now().UTC().Truncate(time.Second), Command: o.command(), Machine: benchmark.CurrentMachine(), Seconds: seconds,
	}
	result.Versions, result.Missing = s.versions()
	for _, name := range result.Missing {
		p.Logf("*** NOT MEASURED: %s", name)
	}

	b := &bench{window: benchmark.Window{WarmUp: time.Second, Duration: time.Duration(seconds) * time.Second}}
	for b.round = 1; b.round <= o.runs; b.round++ {
		for _, g := range s.groups {
			name := fmt.Sprintf("round %d of %d, %s", b.round, o.runs, g.name)
			b.failures = nil
			problem := p.Run(name, func(p *harness.Program) { g.run(b, p) })
			for _, line := range summarizeFailures(problem, b.failures) {
				result.Problems = append(result.Problems, name+": "+line)
			}
		}
	}

	result.Rows, result.Ratios = b.recorder.Rows(), b.recorder.Evaluate(s.targets())
	return result
}

// summarizeFailures returns one line per failed measurement, plus one for the error that aborted
// the group unless it is a duplicate. Only the first line of each message is kept, since the rest
// (such as a log) has already been printed.
func summarizeFailures(problem string, failures []string) (out []string) {
	if problem != "" && (len(failures) == 0 || !strings.HasSuffix(problem, failures[0])) {
		failures = append([]string{problem}, failures...)
	}
	for _, failure := range failures {
		line, _, _ := strings.Cut(failure, "\n")
		out = append(out, line)
	}
	return out
}

// page renders r as a Markdown page.
func (s suite) page(r benchmark.Result) string {
	return "# make bench: " + s.name + "\n\n" + s.intro + r.Provenance() + "\n" + s.tables(r)
}

// generate renders the page and chart for r.
func (s suite) generate(r benchmark.Result) benchmark.Files {
	files := benchmark.Files{s.name + ".md": s.page(r)}
	if s.chart != nil {
		chart := s.chart(r)
		chart.Notes = []string{r.Machine.Caption(r.Date.Format(time.DateOnly))}
		files[s.name+".svg"] = chart.SVG()
	}
	return files
}

// file returns the path of the result file. Partial results are stored separately.
func (s suite) file(o options) string {
	if s.partial {
		return filepath.Join(o.outDir, s.name+".some.json")
	}
	return filepath.Join(o.outDir, s.name+".json")
}

// report saves a result, and prints it along with any missed targets.
func (s suite) report(o options, r benchmark.Result, stdout io.Writer) error {
	file := s.file(o)
	if err := stats.Save(file, r); err != nil {
		return err
	}
	fmt.Fprintf(stdout, "%s\nAll figures: %s\n", s.page(r), file)
	for _, line := range r.MissedTargets() {
		fmt.Fprintln(stdout, "Missed target:", line)
	}
	return nil
}

// redraw regenerates the page and chart from the stored results, if there are any.
func (s suite) redraw(o options) error {
	r, err := benchmark.ReadResult(s.file(o))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return s.generate(r).Write(o.outDir)
}
