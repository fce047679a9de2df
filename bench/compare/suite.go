package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/cmdline"
	"github.com/dengine/dengine/test/harness"
)

// A suite is a set of related benchmarks with its own file in bench/results.
type suite struct {
	name    string // also the base name of the result file
	seconds int    // default duration of each measurement
	groups  []group
	targets func() []benchmark.Target

	// versions returns the versions of the competing systems and lists any that are not installed.
	versions func() (versions map[string]string, missing []string)
}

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

// measure runs each of the suite's groups once per round. It returns a line for each failed measurement.
func (s suite) measure(p *harness.Program, o options) (_ benchmark.Results, problems []string) {
	b := &bench{run: benchmark.NewRun(p, o.outDir, s.name), targets: s.targets()}
	var missing []string
	b.run.Versions, missing = s.versions()
	for _, name := range missing {
		p.Logf("*** NOT MEASURED: %s", name)
	}

	b.window = benchmark.Window{WarmUp: time.Second / 2, Duration: time.Duration(cmp.Or(o.seconds, s.seconds)) * time.Second}
	for round := range o.runs {
		for _, g := range s.groups {
			name := fmt.Sprintf("round %d of %d, %s", round+1, o.runs, g.name)
			b.failures = nil
			problem := p.Run(name, func(p *harness.Program) { g.run(b, p) })
			for _, line := range summarizeFailures(problem, b.failures) {
				problems = append(problems, name+": "+line)
			}
		}
	}
	return b.run.Results(), problems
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

// report prints the results and any missed targets. With --limits, it also returns those.
func (s suite) report(o options, r benchmark.Results, stdout io.Writer) (missed []string) {
	fmt.Fprintf(stdout, "# %s\n\n%s\n", s.name, r.LoadTables())
	for _, line := range r.Missed(s.targets()) {
		fmt.Fprintln(stdout, "Missed target:", line)
		if o.enforceLimits {
			missed = append(missed, line)
		}
	}
	return missed
}
