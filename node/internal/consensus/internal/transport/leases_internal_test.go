package transport

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLeaderAllowsEarlyReplacementOnlyWhenItIsSafe(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		timeout  time.Duration
		oldLease time.Duration
		want     leaseMode
	}{
		"quiet network":   {MinLeaderTimeout, 0, modeReplaceable},
		"longest timeout": {time.Second, 0, modeFirm},
		"old lease":       {MinLeaderTimeout, time.Minute, modeWaiting},
	} {
		tr := &Transport{cfg: Config{
			PeerProgress: NewPeerProgress(), HeartbeatTimeout: time.Second, MayBeReplacedEarly: func() bool { return true },
		}}
		tr.inherited.term = 2
		tr.inherited.end = time.Now().Add(tc.oldLease)

		if got := tr.modeFor(2, tc.timeout); got != tc.want {
			t.Errorf("%s: mode = %d, want %d", name, got, tc.want)
		}
	}
}

func TestVoterRemembersEarlierLeaseUntilLeaderSaysItIsOver(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var g grantedLeases
		old, next := leadership{"a", 1}, leadership{"b", 2}
		check := func(when string, want leaseReport) {
			t.Helper()
			if got := g.report(); got != want {
				t.Errorf("report %s = %+v, want %+v", when, got, want)
			}
		}

		g.record(old, appendMeta{mode: modeReplaceable, timeout: 3 * time.Second})
		g.record(next, appendMeta{mode: modeWaiting, timeout: time.Second})
		check("while the leader waits", leaseReport{"b", 2, time.Second, 3 * time.Second})

		g.record(old, appendMeta{mode: modeFirm, timeout: 4 * time.Second})
		check("after a late message", leaseReport{"b", 2, time.Second, 4 * time.Second})

		g.record(next, appendMeta{mode: modeFirm, timeout: time.Second})
		check("after the wait", leaseReport{"b", 2, time.Second, 0})
	})
}
