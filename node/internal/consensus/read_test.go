package consensus_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// Delay the last responses to the old leader until another node has taken over. The old leader must
// not mistake them for confirmation that it is still the leader. As a control, check that raft's
// VerifyLeader does make this mistake.
func TestDelayedResponsesDoNotConfirmLeadership(t *testing.T) {
	t.Parallel()
	for _, injectBug := range []bool{false, true} {
		t.Run(fmt.Sprint("VerifyLeader=", injectBug), func(t *testing.T) {
			t.Parallel()
			if !injectBug {
				if got := readOnDeposedLeader(t, false); got.Value != "new" {
					t.Errorf(`read on the deposed leader = %q (error: %v), want "new"`, got.Value, got.Err)
				}
				return
			}

			const tries = 5 // on a busy machine, the old leader may step down first
			for range tries {
				if got := readOnDeposedLeader(t, true); got.Value == "old" {
					return
				}
			}
			t.Errorf("the injected bug (relying on VerifyLeader) caused no stale read in %d tries, want at least one", tries)
		})
	}
}

func readOnDeposedLeader(t *testing.T, injectBug bool) clustertest.Result {
	t.Helper()
	c := startCluster(t, 3)
	for i := range c.Nodes {
		c.Stop(i)
		// Use long timeouts, since we are going to delay responses.
		cfg := &c.Configs[i]
		clustertest.SetTimeouts(cfg, 10*time.Second)
		cfg.RPCTimeout = 20 * time.Second
	}
	relays := c.addRelays()
	c.startBehindRelays(relays)
	c.Settle() // or makeLeader would compete with the first election

	const a, b, other = 0, 1, 2
	c.makeLeader(a)
	c.Put(a, "k", "old")
	if got := c.Get(a, "k", clustertest.Linearizable); got.Value != "old" {
		t.Fatalf(`initial read = %+v, want "old"`, got)
	}

	c.WaitForSameState() // b cannot win with a shorter log
	responses := responseLink(a, b)
	release := relays.Sever(responses)
	defer relays.Heal()

	// Wait until responses to both an append and a heartbeat are being held.
	harness.Eventually(t, "delayed responses on both connections", func() error {
		if n := relays.Held(responses); n < 2 {
			return fmt.Errorf("only %d connections have a delayed response", n)
		}
		return nil
	})

	// Block further requests to b, because a later response would reveal the new leader.
	relays.Sever(relay.Link{From: responses.To, To: responses.From})
	relays.drop(a, other)
	relays.drop(b, a)
	relays.drop(other, a)
	c.elect(b)
	c.Put(b, "k", "new")

	if injectBug {
		called := c.Nodes[a].Group.UseVerifyLeader()
		read := c.GetAsync(a, "k", clustertest.Linearizable)
		select {
		case <-called:
		case result := <-read: // a has already stepped down
			return result
		}
		release()
		return <-read
	}

	rounds := c.Nodes[a].Group.ReadRounds()
	read := c.GetAsync(a, "k", clustertest.Linearizable)
	harness.Eventually(t, "the read round to start", func() error {
		if c.Nodes[a].Group.ReadRounds() == rounds {
			return errors.New("no new round")
		}
		return nil
	})
	release()
	relays.Heal()
	return <-read
}

// A follower may apply and serve an entry that the leader has committed but not yet applied, so the
// leader's applied index is too low to use as a read index.
func TestReadsAreFreshEvenIfLeaderHasUnappliedEntries(t *testing.T) {
	t.Parallel()
	for _, injectBug := range []bool{false, true} {
		t.Run(fmt.Sprint("applied=", injectBug), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3, clustertest.Timeouts10s)
			l := c.Leader()
			ahead, behind := c.Others(l)[0], c.Others(l)[1]
			reader := behind
			c.Put(l, "k", "old")
			for i := range c.Nodes {
				if got := c.Get(i, "k", clustertest.Linearizable); got.Value != "old" {
					t.Fatalf(`initial read = %+v, want "old"`, got)
				}
			}

			if injectBug { // read on the leader, since follower reads skip the round
				c.Nodes[l].Group.UseAppliedIndex()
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
					return fmt.Errorf("read returned %+v", got)
				}
				return nil
			})

			read := c.GetAsync(reader, "k", clustertest.Linearizable)
			if injectBug {
				if got := <-read; got.Value != "old" {
					t.Errorf("the read returned %+v, want the injected bug to make it stale", got)
				}
				return
			}

			harness.Eventually(t, "the read to block", func() error {
				if !c.Nodes[reader].Group.HasWaitingReads() {
					return errors.New("no reads are waiting")
				}
				return nil
			})
			for _, f := range releases {
				f()
			}
			if got := <-read; got.Value != "new" {
				t.Errorf(`read = %+v, want "new", which another node has already served`, got)
			}
			if err := <-put; err != nil {
				t.Error(err)
			}
		})
	}
}

// raft handles heartbeats outside its main loop, so a follower may still report the old leader
// after voting for a new one. The old leader responds to read index requests immediately, so only
// the follower's own term check prevents a stale read.
func TestFollowerRejectsReadIndexFromOldTerm(t *testing.T) {
	t.Parallel()
	c, relays := startWithRelays(t, 3, clustertest.Timeouts10s, func(cfg *engine.Config) { cfg.ReadTimeout = 500 * time.Millisecond })
	old := c.Leader()
	next, follower := c.Others(old)[0], c.Others(old)[1]
	c.Put(old, "k", "old")
	c.WaitForSameState()

	defer c.Nodes[follower].Group.HoldApply()()
	defer relays.Heal()
	relays.drop(old, next)
	relays.drop(old, follower)
	relays.drop(next, old)
	c.elect(next)
	c.Put(next, "k", "new")

	c.Nodes[follower].Group.Follow(c.Nodes[old].Group, c.Nodes[next].Group.Report().Term+1)
	if got := c.Get(follower, "k", clustertest.Linearizable); got.Err == nil {
		t.Errorf("linearizable read on a stale follower returned %q, want an error", got.Value)
	}
}
