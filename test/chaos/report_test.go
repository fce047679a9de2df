package chaos

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/nemesis"
	"github.com/dengine/dengine/test/chaos/workload"
	"github.com/google/go-cmp/cmp"
)

func TestResultsTableHasOneRowPerRound(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	err := WriteTable(&out, []Row{
		{
			Level: "lease", Fault: "kill", Nodes: 3, Seed: 7,
			Operations: 9, PerSecond: 3, HealthyPerSecond: 4, Reads: 5, Acked: 3, Unknown: 1,
			Elections: 2, Faults: 2, LongestStall: 1500 * time.Millisecond,
			Verdict: Passed, Reasons: map[string]int{"read: EOF": 6},
		},
		Unfinished(Setup{
			Reads:  workload.Consistency{Level: "eventual", MaxStaleness: time.Second},
			Faults: []nemesis.Fault{{Name: "pause"}, {Name: "slow"}},
			Nodes:  5,
			Seed:   8,
		}, "no leader"),
	})
	if err != nil {
		t.Fatal(err)
	}

	want := `| round | fault | level | nodes | operations | ops/s | healthy ops/s | reads | acknowledged writes | unknown outcomes | elections | installed snapshots | faults caused | longest stall | seed | verdict |
|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|
| 1 | kill | lease | 3 | 9 | 3 | 4 | 5 | 3 | 1 | 2 | 0 | 2 | 1.50 s | 7 | OK |
| 2 | pause+slow | eventual, 1s | 5 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 0.00 s | 8 | FAILED |

- round 1: 6 × read: EOF
- round 2: the round was not completed: no leader
`
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Errorf("table mismatch (-want +got):\n%s", diff)
	}
}

func TestSummaryAggregatesRoundsByFaultAndSettings(t *testing.T) {
	t.Parallel()
	row := func(fault, level string, seed uint64, stall time.Duration, verdict string) Row {
		return Row{
			Level: level, Fault: fault, Nodes: 3, Seed: seed, Operations: 10, Acked: 4, Unknown: 1,
			Elections: 2, Snapshots: 1, Faults: 3, HealthyPerSecond: 100, LongestStall: stall, Verdict: verdict,
		}
	}

	var out strings.Builder
	err := WriteSummary(&out, "make chaos ROUNDS=4", []Row{
		row("pause", "lease", 1, time.Second, Passed),
		row("kill", "lease", 2, time.Second, Passed),
		row("kill+pause", "linearizable", 3, 3*time.Second, "k|1: lost"),
		row("pause", "linearizable", 4, 2*time.Second, Passed),
	})
	if err != nil {
		t.Fatalf("WriteSummary: %v", err)
	}

	header := func(what string) string {
		return "| " + what + " | rounds | failed | faults | operations | acknowledged writes | unknown outcomes" +
			" | elections | installed snapshots | longest stall |\n|---|---|---|---|---|---|---|---|---|---|\n"
	}
	want := "`make chaos ROUNDS=4`; before the first fault of a round 100 operations a second (median).\n\n" +
		header("all") + "| rounds | 4 | 1 | 12 | 40 | 16 | 4 | 8 | 4 | 3.00 s |\n\n" +
		header("fault") + "| kill | 1 | 0 | 3 | 10 | 4 | 1 | 2 | 1 | 1.00 s |\n" +
		"| pause | 2 | 0 | 6 | 20 | 8 | 2 | 4 | 2 | 2.00 s |\n\n" +
		header("two at once") + "| kill+pause | 1 | 1 | 3 | 10 | 4 | 1 | 2 | 1 | 3.00 s |\n\n" +
		header("reads; cluster") + "| lease; 3 nodes | 2 | 0 | 6 | 20 | 8 | 2 | 4 | 2 | 1.00 s |\n" +
		"| linearizable; 3 nodes | 2 | 1 | 6 | 20 | 8 | 2 | 4 | 2 | 3.00 s |\n"
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Errorf("summary mismatch (-want +got):\n%s", diff)
	}
}
