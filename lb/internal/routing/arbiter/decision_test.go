package arbiter

import (
	"testing"
	"time"
)

// The leaderless period lasts until the new leader accepts writes, not just until it is elected.
func TestLeaderlessPeriodEndsWhenNewLeaderAcceptsWrites(t *testing.T) {
	t.Parallel()
	start := time.Now()
	v := &Decision{LeaderIndex: -1}
	v.recordTakeover(nil, start)

	for i, c := range []struct {
		leader      int
		pending     bool
		epoch       uint64
		leaderSince int // in seconds; each step takes one second
		gap         int
	}{
		{0, false, 1, 1, 1},
		{0, false, 1, 1, 1},
		{-1, false, 1, 1, 1},
		{1, true, 2, 1, 1},
		{1, false, 2, 5, 2},
		{0, false, 3, 6, 0}, // direct handover with no gap
	} {
		next := &Decision{LeaderIndex: c.leader, LeaderPending: c.pending, LeaderEpoch: c.epoch}
		next.recordTakeover(v, start.Add(time.Duration(i+1)*time.Second))
		v = next

		if got, want := v.LeaderSince.Sub(start), time.Duration(c.leaderSince)*time.Second; got != want {
			t.Errorf("step %d: the leader's start time = %v, want %v", i+1, got, want)
		}
		if want := time.Duration(c.gap) * time.Second; v.LeaderGap != want {
			t.Errorf("step %d: time without a leader = %v, want %v", i+1, v.LeaderGap, want)
		}
	}
}
