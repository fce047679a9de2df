package history

import (
	"testing"
	"time"
)

// A stall lasts from the first waiting write, or from the last acknowledged one, to the next acknowledged write.
func TestLongestStall(t *testing.T) {
	t.Parallel()
	const s = time.Second
	put := func(at string, call, ret time.Duration, r Result) Op {
		return Op{At: at, Kind: Put, Call: call, Return: ret, Result: r}
	}
	for name, tt := range map[string]struct {
		h    History
		want time.Duration
	}{
		"nothing":            {nil, 0},
		"one write":          {[]Op{put("lb", s, 3*s, OK)}, 2 * s},
		"no write waited":    {[]Op{put("lb", 0, s, OK), put("lb", 9*s, 10*s, OK)}, s},
		"one waited":         {[]Op{put("lb", 0, s, OK), put("lb", 0, 4*s, OK)}, 3 * s},
		"waited in turn":     {[]Op{put("lb", s, Never, Unknown), put("lb", 5*s, 8*s, OK)}, 7 * s},
		"gave up in between": {[]Op{put("lb", s, 2*s, OK), put("lb", s, Never, Unknown), put("lb", 20*s, 21*s, OK)}, 19 * s},
		"never ended":        {[]Op{put("lb", s, Never, Unknown), put("n1", 4*s, 5*s, OK)}, 3 * s},
		"not the balancer's": {[]Op{put("n1", 0, 9*s, OK), put("lb", 0, s, OK)}, s},
		"reads":              {[]Op{{At: "lb", Kind: Read, Call: 0, Return: 9 * s, Result: OK}}, 0},
	} {
		if got := tt.h.LongestStall(5 * s); got != tt.want {
			t.Errorf("%s: %v, want %v", name, got, tt.want)
		}
	}
}
