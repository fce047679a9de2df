package election

import "testing"

func TestBriefDelayInApplyingEntriesDoesNotCountAsLag(t *testing.T) {
	const entriesPerTick = 1000
	for _, tc := range []struct {
		name        string
		ticksBehind int
		want        bool
	}{
		{"caught up", 0, false},
		{"busy", 1, false},
		{"at the limit", backlogTicks, false},
		{"over the limit", backlogTicks + 1, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var m backlogMeter
			for tick := range 3 * backlogTicks {
				m.tick(uint64(tick*entriesPerTick), uint64(max(0, tick-tc.ticksBehind)*entriesPerTick))
			}

			if got := m.lagging.Load(); got != tc.want {
				t.Errorf("state machine: lagging = %v, want %v", got, tc.want)
			}
		})
	}
}
