package engine_test

import (
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// Nodes that start, and followers whose leader is silent, agree on one election long before raft's
// own timeouts. One log message gives the reason.
func TestSilentLeaderIsReplacedByAgreement(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	core, logs := observer.New(zap.InfoLevel)
	c.log = zap.New(core)
	for i := range c.nodes {
		c.start(i)
	}
	c.leader()
	logs.TakeAll()
	relays := c.relays()
	if first := logs.FilterMessage("election called").All(); len(first) == 0 || first[0].ContextMap()["cause"] != "no leader was heard of since this node started" {
		t.Errorf("at the start: %+v", first)
	}
	l := c.leader()
	term := c.nodes[l].Report().Term
	logs.TakeAll()
	for _, f := range c.others(l) {
		defer relays[f][l].drop()()
		defer relays[l][f].drop()()
	}
	if next := c.waitForSuccessor(l, term, "the next leader"); next != term+1 {
		t.Errorf("the next leader has term %d, after %d", next, term)
	}
	called := logs.FilterMessage("election called").All()
	if len(called) != 1 {
		t.Fatalf("%d elections were called: %+v", len(called), called)
	}
	why := called[0].ContextMap()
	if why["cause"] != "nothing was heard of a leader for the heartbeat timeout of 1s" || why["leader"] != c.configs[l].ID ||
		why["term"] != term || why["agreed"] != int64(2) || why["silence"].(time.Duration) < time.Second {
		t.Errorf("%+v", why)
	}
	for _, key := range []string{"node", "late"} {
		if _, ok := why[key]; !ok {
			t.Errorf("the log message lacks %s: %+v", key, why)
		}
	}
}

// A peer that was down for long gets a heartbeat as soon as it is back. raft alone would pause
// longer after each failed heartbeat.
func TestHeartbeatWaitsForAPeerThatIsAway(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	f, term := c.others(l)[0], c.nodes[l].Report().Term
	c.stop(f)
	beat := make(chan error, 1)
	go func() { beat <- c.nodes[l].Heartbeat(c.configs[f].ID, term) }()
	never(t, 300*time.Millisecond, "a stopped node responds", func() bool { return len(beat) > 0 })
	c.start(f)
	select {
	case err := <-beat:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(harness.Patience):
		t.Error("no heartbeat arrives")
	}
}
