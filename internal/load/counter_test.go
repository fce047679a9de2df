package load

import (
	"fmt"
	"testing"

	"github.com/dengine/dengine/internal/load/noretry"
)

func TestJudge(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		acked         uint64
		outcome       noretry.Outcome
		value         string
		writes        uint64
		lost, doubled uint64
	}{
		{acked: 5, outcome: noretry.Acked, value: "5", writes: 5},
		{acked: 5, outcome: noretry.Unknown, value: "5", writes: 5},
		{acked: 5, outcome: noretry.Unknown, value: "6", writes: 6},
		{acked: 0, outcome: noretry.Unknown},
		{acked: 5, outcome: noretry.Acked, value: "3", writes: 3, lost: 2},
		{acked: 5, outcome: noretry.Acked, lost: 5},
		{acked: 5, outcome: noretry.Acked, value: "6", writes: 6, doubled: 1},
		{acked: 5, outcome: noretry.Acked, value: "5", writes: 6, doubled: 1},
		{acked: 5, outcome: noretry.NotApplied, value: "6", writes: 6, doubled: 1},
		{acked: 5, outcome: noretry.Unknown, value: "7", writes: 7, doubled: 1},
	} {
		c := Counter{Acked: tt.acked, Outcome: tt.outcome}
		if lost, doubled := c.Judge(tt.value+"  ", tt.writes); lost != tt.lost || doubled != tt.doubled {
			t.Errorf("Verify(%+v) = %d lost, %d duplicated, want %d and %d", tt, lost, doubled, tt.lost, tt.doubled)
		}
	}
}

// After a failed precondition, the final value reveals whether the previous increment was lost or
// duplicated.
func TestFailedCondition(t *testing.T) {
	t.Parallel()
	for value, want := range map[string]string{
		"1": "0 lost, 0 duplicated",
		"2": "0 lost, 1 duplicated",
		"0": "1 lost, 0 duplicated",
	} {
		var c Counter
		c.Note(noretry.Response{Status: 200, ETag: `"1"`}, nil)
		c.Note(noretry.Response{Status: 412}, nil)

		lost, doubled := c.Judge(value, uint64(value[0]-'0'))
		if got := fmt.Sprintf("%d lost, %d duplicated", lost, doubled); got != want {
			t.Errorf("Verify(%q) = %s, want %s", value, got, want)
		}
		if !c.Ended {
			t.Error("counter was not retired after a failed precondition")
		}
	}
}
