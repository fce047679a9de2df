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
	Seed    uint64 `json:"seed"`
	Command string `json:"command"` // reruns the round

	// What happened during the round.
	Operations       int           `json:"operations"`
	PerSecond        float64       `json:"per_second"`
	HealthyPerSecond float64       `json:"healthy_per_second"` // throughput before the first fault
	Reads            int           `json:"reads"`
	Acked            int           `json:"acknowledged"` // acknowledged writes
	Unknown          int           `json:"unknown"`      // writes with an unknown outcome
	Copies           int           `json:"copies"`       // states that the watchers recorded
	Elections        uint64        `json:"elections"`    // new terms, excluding those skipped by a recovery
	Snapshots        int           `json:"snapshots"`    // snapshots installed by followers
	Faults           int           `json:"faults"`
	LongestStall     time.Duration `json:"stall_ns"`         // see history.History.LongestStall
	ResourceUsage    string        `json:"levels,omitempty"` // summary from the leak detector

	// The outcome.
	Verdict     string         `json:"verdict"`
	EvidenceDir string         `json:"evidence,omitempty"` // set only if the round failed
	Reasons     map[string]int `json:"reasons,omitempty"`  // failed requests by reason, excluding not_leader
}

// newRow returns a Row with only the configuration filled in.
func newRow(s Setup) Row {
	s = s.withDefaults()
	return Row{
		Level: s.Reads.String(), Fault: nemesis.Names(s.Faults), Nodes: s.Nodes,
		Seed: s.Seed, Command: s.Command(),
	}
}

// Unfinished returns the Row for a round that could not be completed.
func Unfinished(s Setup, reason string) Row {
	out := newRow(s)
	out.Verdict = "the round was not completed: " + reason
	return out
}

// row computes the round's statistics. It does not set the verdict.
func (r *round) row(healthy float64) Row {
	ops, last := r.load.History(), time.Duration(0)
	out := newRow(r.Setup)
	out.Operations, out.HealthyPerSecond, out.LongestStall = len(ops), math.Round(healthy), ops.LongestStall(workload.Timeout)
	out.Unknown, out.Reasons = r.load.Failures()
	out.Copies = len(r.load.Copies())

	const recoveryStep = 1 << 20 // how far a recovery advances the term; see node/internal/kv/newcluster.go
	out.Elections = (highestTerm(r.cluster) - r.startTerm) % recoveryStep
	out.Snapshots = r.nemesis.InstalledSnapshots() - r.startSnapshots
	out.Faults = len(r.nemesis.Events())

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
	header := []string{
		"round", "fault", "level", "nodes", "operations", "ops/s", "healthy ops/s", "reads", "acknowledged writes",
		"unknown outcomes", "elections", "installed snapshots", "faults caused", "longest stall", "seed", "verdict",
	}

	var lines [][]string
	var notes strings.Builder
	for i, r := range rows {
		verdict := r.Verdict
		if verdict != Passed {
			verdict = "FAILED"
			fmt.Fprintf(&notes, "\n- round %d: %s", i+1, r.Verdict)
			if r.EvidenceDir != "" {
				fmt.Fprintf(&notes, "; evidence in %s", r.EvidenceDir)
			}
		}
		if r.ResourceUsage != "" {
			fmt.Fprintf(&notes, "\n- round %d: %s", i+1, r.ResourceUsage)
		}
		for _, reason := range slices.Sorted(maps.Keys(r.Reasons)) {
			fmt.Fprintf(&notes, "\n- round %d: %d × %s", i+1, r.Reasons[reason], reason)
		}

		lines = append(lines, cells(i+1, r.Fault, r.Level, r.Nodes, r.Operations, r.PerSecond, r.HealthyPerSecond,
			r.Reads, r.Acked, r.Unknown, r.Elections, r.Snapshots, r.Faults, formatSeconds(r.LongestStall), r.Seed, verdict))
	}

	_, err := io.WriteString(w, stats.Table(header, lines)+notes.String()+"\n")
	return err
}

func cells(values ...any) []string {
	var out []string
	for _, v := range values {
		out = append(out, fmt.Sprint(v))
	}
	return out
}

func formatSeconds(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }

// WriteSummary writes Markdown tables of totals per fault, per pair of faults and per
// configuration. command is the command line that produced the rows.
func WriteSummary(w io.Writer, command string, rows []Row) error {
	var singles, pairs []Row
	var healthy []float64
	for _, r := range rows {
		healthy = append(healthy, r.HealthyPerSecond)
		if strings.Contains(r.Fault, "+") {
			pairs = append(pairs, r)
		} else {
			singles = append(singles, r)
		}
	}

	fault := func(r Row) string { return r.Fault }
	setting := func(r Row) string { return fmt.Sprintf("%s; %d nodes", r.Level, r.Nodes) }
	_, err := fmt.Fprintf(w, "`%s`; before the first fault of a round %.0f operations a second (median).\n%s%s%s%s",
		command, stats.Quantile(healthy, 0.5),
		totalsTable("all", rows, func(Row) string { return "rounds" }),
		totalsTable("fault", singles, fault),
		totalsTable("two at once", pairs, fault),
		totalsTable("reads; cluster", rows, setting))
	return err
}

// totalsTable groups rows using groupBy and returns a table with one line of totals per group.
func totalsTable(title string, rows []Row, groupBy func(Row) string) string {
	if len(rows) == 0 {
		return ""
	}

	type totals struct {
		Row
		rounds, failed int
	}
	byName := map[string]totals{}
	for _, r := range rows {
		s := byName[groupBy(r)]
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
		s.LongestStall = max(s.LongestStall, r.LongestStall)
		byName[groupBy(r)] = s
	}

	var lines [][]string
	for _, n := range slices.Sorted(maps.Keys(byName)) {
		s := byName[n]
		lines = append(lines, cells(n, s.rounds, s.failed, s.Faults, s.Operations, s.Acked, s.Unknown,
			s.Elections, s.Snapshots, formatSeconds(s.LongestStall)))
	}
	return "\n" + stats.Table([]string{
		title, "rounds", "failed", "faults", "operations", "acknowledged writes", "unknown outcomes",
		"elections", "installed snapshots", "longest stall",
	}, lines)
}
