package loadgen

import (
	"fmt"
	"testing"

	"github.com/dengine/dengine/internal/loadgen/noretry"
)

func TestCounterReportsLostAndDuplicateWrites(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		acked            uint64
		outcome          noretry.Outcome
		value            string
		writes           uint64
		lost, duplicated uint64
	}{
		{acked: 5, outcome: noretry.Acked, value: "5", writes: 5},
		{acked: 5, outcome: noretry.Unknown, value: "5", writes: 5},
		{acked: 5, outcome: noretry.Unknown, value: "6", writes: 6},
		{acked: 0, outcome: noretry.Unknown},
		{acked: 5, outcome: noretry.Acked, value: "3", writes: 3, lost: 2},
		{acked: 5, outcome: noretry.Acked, lost: 5},
		{acked: 5, outcome: noretry.Acked, value: "6", writes: 6, duplicated: 1},
		{acked: 5, outcome: noretry.Acked, value: "5", writes: 6, duplicated: 1},
		{acked: 5, outcome: noretry.NotApplied, value: "6", writes: 6, duplicated: 1},
		{acked: 5, outcome: noretry.Unknown, value: "7", writes: 7, duplicated: 1},
	} {
		c := Counter{Acked: tt.acked, Outcome: tt.outcome}
		if lost, duplicated := c.Verify(tt.value+"  ", tt.writes); lost != tt.lost || duplicated != tt.duplicated {
			t.Errorf("Verify(%+v) = %d lost, %d duplicated, want %d and %d", tt, lost, duplicated, tt.lost, tt.duplicated)
		}
	}
}

// After a failed precondition, the final value reveals whether the previous increment was lost or
// duplicated.
func TestLoadGeneratorStopsUsingCounterAfterStatus412(t *testing.T) {
	t.Parallel()
	for value, want := range map[string]string{
		"1": "0 lost, 0 duplicated",
		"2": "0 lost, 1 duplicated",
		"0": "1 lost, 0 duplicated",
	} {
		var c Counter
		c.Record(noretry.Response{Status: 200, ETag: `"1"`}, nil)
		c.Record(noretry.Response{Status: 412}, nil)

		lost, duplicated := c.Verify(value, uint64(value[0]-'0'))
		if got := fmt.Sprintf("%d lost, %d duplicated", lost, duplicated); got != want {
			t.Errorf("counter ended at %q: writes were reported as %s, want %s", value, got, want)
		}
		if !c.Retired {
			t.Error("counter is still in use after a write failed with status 412")
		}
	}
}
