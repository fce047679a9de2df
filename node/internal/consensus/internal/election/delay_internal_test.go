package election

import (
	"testing"
	"time"
)

func TestDelayMeterReportsLongestRecentPause(t *testing.T) {
	t.Parallel()
	start := time.Now()
	at := func(ms int) time.Time { return start.Add(time.Duration(ms) * time.Millisecond) }
	meter := delayMeter{interval: 50 * time.Millisecond}

	for _, step := range []struct {
		tick       bool
		ms         int
		wantMillis int
	}{
		{true, 0, 0}, {true, 50, 0}, {true, 130, 30}, {true, 180, 30},
		{false, 600, 370}, // the next tick is already late
		{true, 600, 370}, {true, 650, 370}, {true, 700, 370},
		{true, 5700, 4950}, {true, 5750, 4950}, {true, 11000, 5200}, {true, 11050, 5200},
		{true, 71050, 59950}, {false, 131050, 59950}, {false, 131051, 59951},
	} {
		if step.tick {
			meter.tick(at(step.ms))
		}
		if got := meter.longestRecent(at(step.ms)); got != time.Duration(step.wantMillis)*time.Millisecond {
			t.Errorf("at %dms: longest recent delay = %v, want %dms", step.ms, got, step.wantMillis)
		}
	}
}
