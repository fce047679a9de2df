package engine_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// A leader relies on voters that accept its heartbeat not to vote for another node for a while.
// raft answers heartbeats outside its main loop, even while the main loop stores a vote for another
// node.
func TestNoHeartbeatIsAcceptedDuringAVote(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	term := c.nodes[c.leader()].Report().Term
	for i := range c.nodes {
		c.stop(i)
	}
	for i := range c.nodes { // with these settings, no node leads or asks for votes
		c.configs[i].CrashDetection = false
		c.configs[i].HeartbeatTimeout, c.configs[i].ElectionTimeout = time.Minute, time.Minute
		c.configs[i].DiskTimeout, c.configs[i].RPCTimeout = time.Minute, time.Minute
		c.start(i)
	}
	leader, voter, candidate := c.nodes[0], c.nodes[1], c.nodes[2]
	for i := range c.nodes {
		term = max(term, c.nodes[i].Report().Term)
	}
	release := sync.OnceFunc(voter.HangLog())
	defer release()
	granted := make(chan bool, 1)
	go func() {
		ok, _ := candidate.SendVote(c.configs[1].ID, term+1)
		granted <- ok
	}()
	harness.Eventually(t, "the voter to store its vote", func() error {
		if !voter.RaftIsBusy() {
			return errors.New("not yet")
		}
		return nil
	})
	accepted := make(chan bool, 1)
	go func() {
		ok, _ := leader.SendHeartbeat(c.configs[1].ID, term)
		accepted <- ok
	}()
	never(t, 200*time.Millisecond, "a heartbeat was accepted during a vote", func() bool {
		select {
		case ok := <-accepted:
			return ok
		default:
			return false
		}
	})
	release()
	if !<-granted {
		t.Error("the vote was not granted")
	}
}

// A leader that was paused during a transfer of leadership may send its TimeoutNow when another
// node leads with a lease. The receiver must reject it.
func TestTimeoutNowOfAnotherThanTheLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s, func(cfg *engine.Config) { cfg.CrashDetection = false })
	l := c.leader()
	term := c.nodes[l].Report().Term
	heir, former := c.others(l)[0], c.others(l)[1]
	if err := c.nodes[former].SendTimeoutNow(c.configs[heir].ID); err == nil {
		t.Error("the TimeoutNow was accepted")
	}
	never(t, 500*time.Millisecond, "another leader", func() bool {
		return c.nodes[heir].Report().Term != term || c.nodes[heir].Report().Role != "follower"
	})
}
