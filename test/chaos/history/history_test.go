package history

import (
	"testing"
	"time"
)

// A stall starts when a write becomes pending or at the previous acknowledgement, whichever is
// later, and ends at the next acknowledgement.
func TestHistoryReportsLongestWriteStall(t *testing.T) {
	t.Parallel()
	const s = time.Second
	put := func(target string, call, ret time.Duration, r Result) Op {
		return Op{Target: target, Kind: Put, Call: call, Return: ret, Result: r}
	}

	for name, tt := range map[string]struct {
		h    History
		want time.Duration
	}{
		"empty history":        {nil, 0},
		"one write":            {[]Op{put("lb", s, 3*s, OK)}, 2 * s},
		"idle between writes":  {[]Op{put("lb", 0, s, OK), put("lb", 9*s, 10*s, OK)}, s},
		"one slow write":       {[]Op{put("lb", 0, s, OK), put("lb", 0, 4*s, OK)}, 3 * s},
		"overlapping waits":    {[]Op{put("lb", s, Never, Unknown), put("lb", 5*s, 8*s, OK)}, 7 * s},
		"client timed out":     {[]Op{put("lb", s, 2*s, OK), put("lb", s, Never, Unknown), put("lb", 20*s, 21*s, OK)}, 19 * s},
		"never acknowledged":   {[]Op{put("lb", s, Never, Unknown), put("n1", 4*s, 5*s, OK)}, 3 * s},
		"direct write to node": {[]Op{put("n1", 0, 9*s, OK), put("lb", 0, s, OK)}, s},
		"reads":                {[]Op{{Target: "lb", Kind: Read, Call: 0, Return: 9 * s, Result: OK}}, 0},
	} {
		if got := tt.h.LongestStall(5 * s); got != tt.want {
			t.Errorf("%s: LongestStall() = %v, want %v", name, got, tt.want)
		}
	}
}
