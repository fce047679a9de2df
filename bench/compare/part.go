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
type part struct {
	name     string // also the base name of the result files
	intro    string // Markdown that precedes the tables; may be empty
	seconds  int    // default duration of each measurement
	groups   []group
	partial  bool // only some groups were selected, so don't overwrite the full results
	promises func() []benchmark.Promise

	// versions returns the versions of the competing systems and lists any that are not installed.
	look   func() (versions map[string]string, absent []string)
	tables func(benchmark.Result) string          // renders the results as Markdown
	chart  func(benchmark.Result) benchmark.Chart // nil if the suite has no chart
}

// serverCapacityIntro introduces the suites that compare our load generator with etcd's full
// client.
const serverCapacity = "**Server capacity.** dengine is driven by a minimal load generator and etcd by its Go client. " +
	"For what a Go program gets, see [the client comparison](clients.md).\n\n"

// A group is a set of measurements that run against the same servers. Fresh servers are started for
// each round.
type group struct {
	name string
	run  func(*bench, harness.T)
}

// suites returns all the suites in the order they are run. sizes lists the key counts for the scale
// suite.
func parts(sizes []int) []part {
	return []part{readPart(), writePart(), clientPart(), transactionPart(), proxyPart(), scalePart(sizes)}
}

// selectSuites returns the suites and groups named in a comma-separated list, or all of them if the
// list is empty.
func choose(list string, all []part) ([]part, error) {
	type unit struct {
		name string
		part int
	}
	var units []unit
	for i, p := range all {
		units = append(units, unit{p.name, i})
		for _, g := range p.groups {
			units = append(units, unit{g.name, i})
		}
	}

	wanted, err := cmdline.Choose(list, units, func(u unit) string { return u.name })
	if err != nil {
		return nil, err
	}

	var out []part
	for i, p := range all {
		if !slices.Contains(wanted, unit{p.name, i}) {
			p.partial = true
			p.groups = slices.DeleteFunc(slices.Clone(p.groups), func(g group) bool {
				return !slices.Contains(wanted, unit{g.name, i})
			})
		}
		if len(p.groups) > 0 {
			out = append(out, p)
		}
	}
	return out, nil
}

// measure runs each of the suite's groups once per round.
func (part part) measure(p *harness.Program, o options) benchmark.Result {
	seconds := o.seconds
	if seconds == 0 {
		seconds = part.seconds
	}

	result := benchmark.Result{
		Date: time.Now().UTC().Truncate(time.Second), Command: o.command(), Machine: benchmark.ThisMachine(), Seconds: seconds,
	}
	result.Versions, result.Absent = part.look()
	for _, what := range result.Absent {
		p.Logf("*** NOT MEASURED: %s", what)
	}

	b := &bench{window: benchmark.Window{WarmUp: time.Second, Length: time.Duration(seconds) * time.Second}}
	for b.round = 1; b.round <= o.runs; b.round++ {
		for _, g := range part.groups {
			name := fmt.Sprintf("round %d of %d, %s", b.round, o.runs, g.name)
			b.failures = nil
			problem := p.Run(name, func(p *harness.Program) { g.run(b, p) })
			for _, line := range reasons(problem, b.failures) {
				result.Problems = append(result.Problems, name+": "+line)
			}
		}
	}

	result.Rows, result.Ratios = b.book.Rows(), b.book.Judge(part.promises())
	return result
}

// summarizeFailures returns one line per failed measurement, plus one for the error that aborted
// the group unless it is a duplicate. Only the first line of each message is kept, since the rest
// (such as a log) has already been printed.
func reasons(problem string, failures []string) (out []string) {
	if problem != "" && (len(failures) == 0 || !strings.HasSuffix(problem, failures[0])) {
		failures = append([]string{problem}, failures...)
	}
	for _, why := range failures {
		line, _, _ := strings.Cut(why, "\n")
		out = append(out, line)
	}
	return out
}

// page renders r as a Markdown page.
func (part part) page(r benchmark.Result) string {
	return "# make bench: " + part.name + "\n\n" + part.intro + r.Provenance() + "\n" + part.tables(r)
}

// generate renders the page and chart for r.
func (part part) generate(r benchmark.Result) benchmark.Files {
	files := benchmark.Files{part.name + ".md": part.page(r)}
	if part.chart != nil {
		chart := part.chart(r)
		chart.Notes = []string{r.Machine.Caption(r.Date.Format(time.DateOnly))}
		files[part.name+".svg"] = chart.SVG()
	}
	return files
}

// file returns the path of the result file. Partial results are stored separately.
func (part part) file(o options) string {
	if part.partial {
		return filepath.Join(o.out, part.name+".some.json")
	}
	return filepath.Join(o.out, part.name+".json")
}

// report saves and prints a result.
func (part part) report(o options, r benchmark.Result, stdout io.Writer) error {
	file := part.file(o)
	if err := stats.Save(file, r); err != nil {
		return err
	}
	fmt.Fprintf(stdout, "%s\nAll figures: %s\n", part.page(r), file)
	return nil
}

// redraw regenerates the page and chart from the stored results, if there are any.
func (part part) redraw(o options) error {
	r, err := benchmark.ReadResult(part.file(o))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return part.generate(r).Write(o.out)
}
