package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

// measure runs the rounds, stores them, and prints each turn and the resulting figures.
func measure(p *harness.Program, o options, comparisons [][]failover.Setup, stdout io.Writer) error {
	run := benchmark.NewRun(p, o.outDir, "failover")
	prepare(p, run, comparisons)

	var rows []failover.Row
	var problems []string
	for range o.runs {
		for _, setups := range comparisons {
			run.Add(benchmark.Interleave(setups, func(s failover.Setup, round *benchmark.Round) {
				row := measureTurn(p, s)
				record(round, s, row)
				rows = append(rows, row)
				if reason := checkRow(s, row); reason != "" { // even if the round is dropped
					problems = append(problems, reason)
				}
			}))
		}
	}

	if err := failover.WriteTable(stdout, rows); err != nil {
		return fmt.Errorf("write the table: %w", err)
	}
	results := run.Results()
	fmt.Fprint(stdout, "\n", results.EventTable())
	for _, s := range slices.Concat(comparisons...) {
		for _, exceeded := range exceededLimits(results, s) {
			line := fmt.Sprintf("%s through %s: %s", s.Fault.Name, s.Frontend.Name, exceeded)
			fmt.Fprintln(stdout, "Missed target:", line)
			if o.enforceLimits {
				problems = append(problems, line)
			}
		}
	}
	return problemsError(problems)
}

func problemsError(problems []string) error {
	if len(problems) == 0 {
		return nil
	}
	return fmt.Errorf("not as promised:\n  %s", strings.Join(problems, "\n  "))
}

// prepare builds the frontends' programs, and removes the setups whose proxy is not installed.
func prepare(t harness.T, run *benchmark.Run, comparisons [][]failover.Setup) {
	var etcd string
	for i, setups := range comparisons {
		comparisons[i] = nil
		for _, s := range setups {
			if !noteVersion(t, run, s.Frontend) {
				continue
			}
			switch {
			case s.Frontend.IsEtcd:
				if etcd == "" {
					etcd = failover.BuildEtcd(t, root)
				}
				s.Frontend.Programs = etcd
			case isBase(s.Frontend):
				s.Frontend.Programs = buildBase(t, strings.TrimPrefix(s.Frontend.Name, basePrefix))
			}
			comparisons[i] = append(comparisons[i], s)
		}
	}
}

// noteVersion adds a third-party frontend's version to run, and reports whether f is installed.
func noteVersion(t harness.T, run *benchmark.Run, f failover.Frontend) bool {
	version, err := f.Version(root)
	if err != nil {
		t.Logf("*** NOT MEASURED: %s: %v", f.Description, err)
	} else if version != "" {
		run.Versions[f.Name] = version
	}
	return err == nil
}

// buildBase returns the directory of a commit's programs, which it keeps for later runs.
func buildBase(t harness.T, commit string) string {
	dir, err := filepath.Abs(filepath.Join(root, "bin", "base", commit))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(dir); err != nil {
		benchmark.BuildRevision(t, commit, dir+".new")
		if err := os.Rename(dir+".new", dir); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// measureTurn measures s with a new cluster.
func measureTurn(p *harness.Program, s failover.Setup) failover.Row {
	var row failover.Row
	problem := p.Run(s.Fault.Name+" through "+s.Frontend.Name, func(p *harness.Program) {
		row = failover.Measure(p, s)
		if reason := checkRow(s, row); reason != "" {
			p.Errorf("%s", reason) // failing the run preserves its logs
		}
	})
	if row.Attempts == 0 {
		line, _, _ := strings.Cut(problem, "\n") // the full message has already been printed
		return failover.Unmeasured(s, line)
	}
	return row
}

// record adds each of a turn's faults to the round. They share the turn's failures equally, because
// etcd reports a failure several faults later.
func record(round *benchmark.Round, s failover.Setup, r failover.Row) {
	share := func(n int) float64 { return float64(n) / float64(len(r.Stalls)) }
	for _, stall := range r.Stalls {
		round.Record(benchmark.Key{System: s.Frontend.Name, Workload: s.Fault.Name}, benchmark.Values{
			benchmark.Pause: stall, benchmark.Max: r.Slowest, benchmark.Failed: share(r.Failed + r.FailedReads + r.StaleReads),
			benchmark.Lost: share(r.Lost), benchmark.Doubled: share(r.Duplicated),
		})
	}
}

// handshakeTime is added to the median stall limit when TLS is enabled, since connecting to a new
// leader then requires a handshake.
const handshakeTime = 20 * time.Millisecond

// exceededLimits describes the limits that the stalls for s exceed. Only this revision's dengine has limits.
func exceededLimits(results benchmark.Results, s failover.Setup) []string {
	stalls := func(fault string) *failover.Row {
		f := results.Figure(benchmark.Key{System: s.Frontend.Name, Workload: fault}, benchmark.Pause)
		if f.Count == 0 {
			return nil
		}
		return &failover.Row{StallP50: f.Median, StallMax: f.Highest}
	}
	row := stalls(s.Fault.Name)
	if row == nil || s.Frontend.ThirdParty() || isBase(s.Frontend) {
		return nil
	}

	limit := s.Fault.Limit
	if s.Frontend.TLS && limit.P50 > 0 {
		limit.P50 += handshakeTime
	}
	row.CheckLimits(limit, stalls(failover.Control))
	return row.Exceeded
}

// checkRow returns a description of what went wrong, or "" if the row is acceptable. Lost writes
// are never acceptable, but failed requests only count against dengine.
func checkRow(s failover.Setup, r failover.Row) string {
	if r.Lost > 0 || (!s.Frontend.ThirdParty() && r.HasErrors()) {
		return fmt.Sprintf("%s through %s: failed %d writes and %d reads, lost %d, doubled %d%s",
			r.Fault, r.Frontend, r.Failed, r.FailedReads, r.Lost, r.Duplicated, problemSuffix(r.Problem))
	}
	return ""
}

func problemSuffix(problem string) string {
	if problem == "" {
		return ""
	}
	return "; not measured: " + problem
}
