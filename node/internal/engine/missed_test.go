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
	c := newCluster(t, 3, timeouts2s)
	core, logs := observer.New(zap.InfoLevel)
	c.log = zap.New(core)
	// A node logs its election after it has called it, and may have won it before.
	elections := func() []observer.LoggedEntry {
		harness.Within(harness.Patience, func() bool { return logs.FilterMessage("election called").Len() > 0 })
		return logs.FilterMessage("election called").All()
	}
	relays := c.interpose()
	for i := range c.nodes {
		c.start(i)
	}
	l := c.settle()
	const atStart = "no leader was heard of since this node started"
	if first := elections(); len(first) == 0 || first[0].ContextMap()["cause"] != atStart {
		t.Errorf("the elections at the start are %+v, want the cause %q", first, atStart)
	}
	term := c.nodes[l].Report().Term
	logs.TakeAll()
	for _, f := range c.others(l) {
		defer relays[f][l].drop()()
		defer relays[l][f].drop()()
	}
	if next := c.waitForSuccessor(l, term, "the next leader"); next != term+1 {
		t.Errorf("the next leader has term %d, want %d", next, term+1)
	}
	called := elections()
	if len(called) != 1 {
		t.Fatalf("%d elections were called, want 1: %+v", len(called), called)
	}
	why := called[0].ContextMap()
	want := map[string]any{
		"cause":  "nothing was heard of a leader for the heartbeat timeout of 2s",
		"leader": c.configs[l].ID,
		"term":   term,
		"agreed": int64(2),
	}
	for key, value := range want {
		if why[key] != value {
			t.Errorf("the log message has %s %v, want %v", key, why[key], value)
		}
	}
	if silence, _ := why["silence"].(time.Duration); silence < 2*time.Second {
		t.Errorf("the log message has a silence of %v, want at least the heartbeat timeout", silence)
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
