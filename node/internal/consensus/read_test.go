package consensus_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// The last responses to an old leader are delayed until another node leads. The old leader must not
// take them for a confirmation that it still leads. With raft's VerifyLeader instead of our rounds,
// it does.
func TestLateAnswerConfirmsNothing(t *testing.T) {
	t.Parallel()
	for _, trusting := range []bool{false, true} {
		t.Run(fmt.Sprint("VerifyLeader=", trusting), func(t *testing.T) {
			t.Parallel()
			if !trusting {
				if got := lateAnswer(t, false); got.Value != "new" {
					t.Errorf("got %q (%v), although a new leader had acknowledged a newer value", got.Value, got.Err)
				}
				return
			}
			const tries = 5 // another response may reach the old leader first
			for range tries {
				if got := lateAnswer(t, true); got.Value == "old" {
					return
				}
			}
			t.Errorf("VerifyLeader returned no stale value in %d tries, so this test cannot find such a fault in our rounds either", tries)
		})
	}
}

func lateAnswer(t *testing.T, trusting bool) clustertest.Result {
	c := startCluster(t, 3)
	for i := range c.Nodes {
		c.Stop(i)
		cfg := &c.Configs[i] // long clustertest.Timeouts, because responses are delayed
		clustertest.Timeouts(cfg, 10*time.Second)
		cfg.RPCTimeout = 20 * time.Second
	}
	relays := c.interpose()
	c.startBehind(relays)
	const a, b, other = 0, 1, 2
	c.makeLeader(a)
	c.Put(a, "k", "old")
	if got := c.Get(a, "k", clustertest.Linearizable); got.Value != "old" {
		t.Fatalf("read %+v, want the value old", got)
	}
	release := relays.Sever(responses(a, b))
	defer relays.Heal()
	// Both the responses to appends and to a heartbeat must be delayed. A later response would name
	// the new leader, and could arrive first.
	harness.Eventually(t, "delayed responses on both connections", func() error {
		if n := relays.Held(responses(a, b)); n < 2 {
			return fmt.Errorf("%d so far", n)
		}
		return nil
	})
	relays.drop(a, other)
	relays.drop(b, a)
	relays.drop(other, a)
	c.elect(b)
	c.Put(b, "k", "new")
	if trusting {
		called := c.Nodes[a].Group.TrustVerifyLeader()
		read := c.GetAsync(a, "k", clustertest.Linearizable)
		<-called
		release()
		return <-read
	}
	read := c.GetAsync(a, "k", clustertest.Linearizable)
	harness.Eventually(t, "the round to begin", func() error {
		if c.Nodes[a].Group.ReadRounds() < 2 {
			return errors.New("not yet")
		}
		return nil
	})
	release()
	relays.Heal()
	return <-read
}

// A follower may have applied, and served, an entry that its leader has committed but not applied
// yet. So the leader's applied index is too low for reads on other nodes.
func TestLeaderThatAppliesLate(t *testing.T) {
	t.Parallel()
	for _, trusting := range []bool{false, true} {
		t.Run(fmt.Sprint("applied=", trusting), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3, clustertest.Timeouts10s)
			l := c.Leader()
			ahead, behind := c.Others(l)[0], c.Others(l)[1]
			reader := behind
			c.Put(l, "k", "old")
			for i := range c.Nodes {
				if got := c.Get(i, "k", clustertest.Linearizable); got.Value != "old" {
					t.Fatalf("read %+v, want the value old", got)
				}
			}
			if trusting { // the leader names an index to a follower without a round
				c.Nodes[l].Group.TrustAppliedIndex()
				reader = l
			}
			releases := []func(){c.Nodes[l].Group.HoldApply(), c.Nodes[behind].Group.HoldApply()}
			defer func() {
				for _, f := range releases {
					f()
				}
			}()
			n, put := c.Nodes[l], make(chan error, 1)
			go func() {
				_, err := clustertest.Put(t.Context(), n, []byte("k"), []byte("new"), engine.Condition{})
				put <- err
			}()
			harness.Eventually(t, "one follower to serve the new value", func() error {
				if got := c.Get(ahead, "k", clustertest.Linearizable); got.Value != "new" {
					return fmt.Errorf("%+v", got)
				}
				return nil
			})
			read := c.GetAsync(reader, "k", clustertest.Linearizable)
			if trusting {
				if got := <-read; got.Value != "old" {
					t.Errorf("got %+v, want the old value: this test cannot find the fault", got)
				}
				return
			}
			harness.Eventually(t, "the read to wait", func() error {
				if !c.Nodes[reader].Group.HasWaitingReads() {
					return errors.New("no read waits")
				}
				return nil
			})
			for _, f := range releases {
				f()
			}
			if got := <-read; got.Value != "new" {
				t.Errorf("got %+v, although another node had served the new value", got)
			}
			if err := <-put; err != nil {
				t.Error(err)
			}
		})
	}
}

// raft handles heartbeats beside its main loop, so a follower may still name the old leader after
// it has voted for a new one. The old leader answers at once, and only the follower's check of its
// own term prevents a stale read.
func TestFollowerChecksItsTerm(t *testing.T) {
	t.Parallel()
	c, relays := startWithRelays(t, 3, clustertest.Timeouts10s, func(cfg *engine.Config) { cfg.ReadTimeout = 500 * time.Millisecond })
	old := c.Leader()
	next, follower := c.Others(old)[0], c.Others(old)[1]
	c.Put(old, "k", "old")
	c.SameState()
	defer c.Nodes[follower].Group.HoldApply()()
	defer relays.Heal()
	relays.drop(old, next)
	relays.drop(old, follower)
	relays.drop(next, old)
	c.elect(next)
	c.Put(next, "k", "new")
	c.Nodes[follower].Group.Follow(c.Nodes[old].Group, c.Nodes[next].Group.Report().Term+1)
	if got := c.Get(follower, "k", clustertest.Linearizable); got.Err == nil {
		t.Errorf("read %q from a state that lacks an acknowledged write", got.Value)
	}
}
