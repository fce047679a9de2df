package chaos

import (
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
	"github.com/dengine/dengine/test/chaos/nemesis"
	"github.com/dengine/dengine/test/chaos/workload"
	"github.com/dengine/dengine/test/stats"
)

// Passed is the verdict for a round in which no guarantee was violated.
const Passed = "OK"

// Row holds the results of one round.
type Row struct {
	// How the round was configured.
	Level   string `json:"level"`
	Fault   string `json:"fault"` // fault name, or two joined by "+"
	Nodes   int    `json:"nodes"`
	Store   string `json:"store"`
	Seed    uint64 `json:"seed"`
	Command string `json:"command"` // reruns the round

	// What happened during the round.
	Operations int           `json:"operations"`
	PerSecond  float64       `json:"per_second"`
	Healthy    float64       `json:"healthy_per_second"` // throughput before the first fault
	Reads      int           `json:"reads"`
	Acked      int           `json:"acknowledged"` // acknowledged writes
	Unknown    int           `json:"unknown"`      // writes with an unknown outcome
	Elections  uint64        `json:"elections"`    // new terms, excluding those skipped by a recovery
	Snapshots  int           `json:"snapshots"`    // snapshots installed by followers
	Faults     int           `json:"faults"`
	Stall      time.Duration `json:"stall_ns"`         // see history.History.LongestStall
	Levels     string        `json:"levels,omitempty"` // summary from the leak detector

	// The outcome.
	Verdict  string         `json:"verdict"`
	Evidence string         `json:"evidence,omitempty"` // set only if the round failed
	Reasons  map[string]int `json:"reasons,omitempty"`  // failed requests by reason, excluding not_leader
}

// newRow returns a Row with only the configuration filled in.
func newRow(s Setup) Row {
	s = s.complete()
	return Row{
		Level: s.Reads.String(), Fault: nemesis.Names(s.Faults), Nodes: s.Nodes, Store: s.Store,
		Seed: s.Seed, Command: s.Command(),
	}
}

// Unfinished returns the Row for a round that could not be completed.
func Unfinished(s Setup, why string) Row {
	out := newRow(s)
	out.Verdict = "the round was not completed: " + why
	return out
}

// row computes the round's statistics. It does not set the verdict.
func (r *round) row(healthy float64) Row {
	ops, last := r.load.History(), time.Duration(0)
	out := newRow(r.Setup)
	out.Operations, out.Healthy, out.Stall = len(ops), math.Round(healthy), ops.LongestStall(workload.Timeout)
	out.Unknown, out.Reasons = r.load.Failures()

	const recoveryStep = 1 << 20 // how far a recovery advances the term; see node/internal/kv/newcluster.go
	out.Elections = (newestTerm(r.c) - r.term) % recoveryStep
	out.Snapshots = r.faulty.Snapshots() - r.snapshots
	out.Faults = len(r.faulty.Events())

	for _, o := range ops {
		last = max(last, o.Call)
		switch {
		case o.Kind == history.Read || o.Kind == history.Scan:
			out.Reads++
		case o.IsWrite() && o.Result == history.OK:
			out.Acked++
		}
	}
	if last > 0 {
		out.PerSecond = math.Round(float64(len(ops)) / last.Seconds())
	}
	return out
}

// WriteTable writes rows as a Markdown table, followed by notes on individual rounds.
func WriteTable(w io.Writer, rows []Row) error {
	head := []string{
		"round", "fault", "level", "nodes", "store", "operations", "ops/s", "healthy ops/s", "reads", "acknowledged writes",
		"unknown outcomes", "elections", "installed snapshots", "faults caused", "longest stall", "seed", "verdict",
	}

	var lines [][]string
	var notes strings.Builder
	for i, r := range rows {
		verdict := r.Verdict
		if verdict != Passed {
			verdict = "FAILED"
			fmt.Fprintf(&notes, "\n- round %d: %s", i+1, r.Verdict)
			if r.Evidence != "" {
				fmt.Fprintf(&notes, "; evidence in %s", r.Evidence)
			}
		}
		if r.Levels != "" {
			fmt.Fprintf(&notes, "\n- round %d: %s", i+1, r.Levels)
		}
		for _, why := range slices.Sorted(maps.Keys(r.Reasons)) {
			fmt.Fprintf(&notes, "\n- round %d: %d × %s", i+1, r.Reasons[why], why)
		}

		lines = append(lines, cells(i+1, r.Fault, r.Level, r.Nodes, r.Store, r.Operations, r.PerSecond, r.Healthy,
			r.Reads, r.Acked, r.Unknown, r.Elections, r.Snapshots, r.Faults, seconds(r.Stall), r.Seed, verdict))
	}

	_, err := io.WriteString(w, stats.Table(head, lines)+notes.String()+"\n")
	return err
}

func cells(values ...any) []string {
	var out []string
	for _, v := range values {
		out = append(out, fmt.Sprint(v))
	}
	return out
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }

// WriteSummary writes Markdown tables of totals per fault, per pair of faults and per
// configuration. command is the command line that produced the rows.
func WriteSummary(w io.Writer, command string, rows []Row) error {
	var alone, pairs []Row
	var healthy []float64
	for _, r := range rows {
		healthy = append(healthy, r.Healthy)
		if strings.Contains(r.Fault, "+") {
			pairs = append(pairs, r)
		} else {
			alone = append(alone, r)
		}
	}

	fault := func(r Row) string { return r.Fault }
	setting := func(r Row) string { return fmt.Sprintf("%s; %d nodes, %s", r.Level, r.Nodes, r.Store) }
	_, err := fmt.Fprintf(w, "`%s`; before the first fault of a round %.0f operations a second (median).\n%s%s%s%s",
		command, stats.Quantile(healthy, 0.5),
		sums("all", rows, func(Row) string { return "rounds" }),
		sums("fault", alone, fault),
		sums("two at once", pairs, fault),
		sums("reads; cluster", rows, setting))
	return err
}

// totalsTable groups rows using groupBy and returns a table with one line of totals per group.
func sums(what string, rows []Row, name func(Row) string) string {
	if len(rows) == 0 {
		return ""
	}

	type sum struct {
		Row
		rounds, failed int
	}
	byName := map[string]sum{}
	for _, r := range rows {
		s := byName[name(r)]
		s.rounds++
		if r.Verdict != Passed {
			s.failed++
		}
		s.Operations += r.Operations
		s.Acked += r.Acked
		s.Unknown += r.Unknown
		s.Faults += r.Faults
		s.Elections += r.Elections
		s.Snapshots += r.Snapshots
		s.Stall = max(s.Stall, r.Stall)
		byName[name(r)] = s
	}

	var lines [][]string
	for _, n := range slices.Sorted(maps.Keys(byName)) {
		s := byName[n]
		lines = append(lines, cells(n, s.rounds, s.failed, s.Faults, s.Operations, s.Acked, s.Unknown,
			s.Elections, s.Snapshots, seconds(s.Stall)))
	}
	return "\n" + stats.Table([]string{
		what, "rounds", "failed", "faults", "operations", "acknowledged writes", "unknown outcomes",
		"elections", "installed snapshots", "longest stall",
	}, lines)
}
