package sim

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// The scenarios in this file follow schedules from test/upstream, where they make the plain library
// return wrong results.

// A leader crashes with an entry that no other node has, and restarts just as its successor
// finishes a slow first log write. See TestFollowerAppliesUncommittedEntry.
//
// Three things each prevent the bug here: clampCommit, awaitPeer (which replaces raft's backoff),
// and the leader's background log writes. The transport's tests cover clampCommit on its own.
func TestRejoiningLeaderDiscardsUncommittedEntry(t *testing.T) {
	t.Parallel()
	for _, firstWrite := range []time.Duration{900 * ms, 1400 * ms, 1800 * ms, 2500 * ms} {
		run(t, fmt.Sprint("first write=", firstWrite), options{tune: tolerateHungDisks}, func(c *cluster) {
			old := c.leader()
			followers := c.followers()
			c.put(old, "owner", []byte("alice"))
			c.settle(heartbeatTimeout)

			c.partition(old, followers...)
			c.writeInBackground(old)
			time.Sleep(10 * ms)
			c.kill(old)
			c.reset(old)
			c.heal()

			// Each node's vote is the last thing that it writes before the election is decided.
			for range followers {
				voting := c.setTrap(wroteVote)
				c.hosts[c.awaitCaught(voting)].diskHung.Store(true)
				close(voting.released)
			}
			time.Sleep(firstWrite)
			for _, i := range followers {
				c.hosts[i].diskHung.Store(false)
			}
			c.start(old)

			c.mustWrite(slowLimit, "after the old leader restarted")
			c.settle(slowLimit)
			c.wantValue(old, "owner", "alice")
		})
	}
}

// A learner keeps responding to a leader that the voters have replaced. See
// TestVerifyLeaderCountsLearners.
func TestLearnerDoesNotConfirmLeadership(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		old := c.leader()
		voters := c.followers()
		learner := c.addLearner()
		c.put(old, "owner", []byte("alice"))
		c.settle(heartbeatTimeout)

		// To the voters this looks like a crash, so they don't wait for the old leader's lease.
		stale := []int{old, learner}
		for _, voter := range voters {
			for _, other := range stale {
				c.refuse(other, voter)
				c.refuse(voter, other)
				c.resetFrom(other, voter)
				c.resetFrom(voter, other)
			}
		}
		c.awaitPrecisely(resumeLimit, "a new leader", func() bool { return slices.Contains(voters, c.leader()) })
		c.put(c.leader(), "owner", []byte("bob"))
		if role := c.node(old).Group.Report().Role; role != healthcheck.RoleLeader {
			c.t.Fatalf("old leader's role before the reads = %s, want leader", role)
		}

		var reads []<-chan error
		for _, i := range stale {
			reads = append(reads, inBackground(func() error {
				_, err := c.get(i, "owner", linearizable)
				return err
			}))
		}
		for i, read := range reads {
			if c.awaitResult(slowLimit, "the read", read) == nil {
				c.t.Errorf("linearizable read on %s succeeded without a majority, want an error", nodeName(stale[i]))
			}
		}
	})
}

// A follower installs a snapshot and stores the next entry, but its response is lost. See
// TestLostResponseRollsFollowerBack.
func TestFollowerCatchesUpDespiteLostResponseAfterSnapshot(t *testing.T) {
	t.Parallel()
	simulate(t, options{tune: frequentSnapshots}, func(c *cluster) {
		follower := c.followers()[0]
		c.kill(follower)
		c.putKeys(c.leader(), 60)
		time.Sleep(4 * time.Second)    // let the others snapshot and compact their logs
		c.makeLeader(c.followers()[0]) // the first leader still has an append pending for the follower
		leader := c.leader()
		c.put(leader, "owner", []byte("bob"))

		installing := c.setTrap(installedSnapshot)
		c.start(follower)
		c.awaitCaught(installing)
		storing := c.setTrap(storedEntries)
		close(installing.released)
		c.awaitCaught(storing)
		c.resetFrom(leader, follower)
		close(storing.released)

		c.put(leader, "later", []byte("yes"))
		c.settle(slowLimit)
		if got := strings.Count(c.logs.String(), "Installed remote snapshot"); got != 1 {
			c.t.Errorf("the follower installed %d snapshots, want 1", got)
		}
	})
}
