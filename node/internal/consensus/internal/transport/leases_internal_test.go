package transport

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

func TestLeaderAllowsEarlyReplacementOnlyWhenItIsSafe(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		peerFormat uint64
		timeout    time.Duration
		oldLease   time.Duration
		want       leaseMode
	}{
		"quiet network":                {kv.Format8, MinLeaderTimeout, 0, modeReplaceable},
		"longest timeout":              {kv.Format8, time.Second, 0, modeFirm},
		"old lease":                    {kv.Format8, MinLeaderTimeout, time.Minute, modeWaiting},
		"peer runs 0.2.0":              {kv.Format8 - 1, MinLeaderTimeout, 0, modeFirm},
		"peer runs 0.2.0 in old lease": {kv.Format8 - 1, MinLeaderTimeout, time.Minute, modeFirm},
	} {
		tr := &Transport{cfg: Config{
			PeerProgress: NewPeerProgress(), HeartbeatTimeout: time.Second, MayBeReplacedEarly: func() bool { return true },
		}}
		tr.cfg.PeerProgress.RecordHandshake("b", tc.peerFormat, 0)
		tr.inherited.term = 2
		tr.inherited.end = time.Now().Add(tc.oldLease)

		if got := tr.modeFor("b", 2, tc.timeout); got != tc.want {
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
