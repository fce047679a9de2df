package sim

import (
	"context"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
)

// restartWithSlowReplay restarts the given nodes and makes log replay take a minute on each.
func (c *cluster) restartWithSlowReplay(hosts ...int) {
	for _, i := range hosts {
		c.kill(i)
		c.start(i)
		c.hosts[i].process.delayApply(time.Minute)
	}

	time.Sleep(catchUpLimit)
	for _, i := range hosts {
		if c.node(i).Group.Report().Ready {
			c.t.Fatalf("%s is ready, want it to be replaying its log", nodeName(i))
		}
	}
}

// If logs are equal, prefer a follower that has finished replaying. Electing one that hasn't would
// block all writes.
func TestElectionAvoidsFollowerStillReplayingItsLog(t *testing.T) {
	t.Parallel()
	for name, depose := range map[string]func(c *cluster, leader int){
		"crash": func(c *cluster, leader int) { c.kill(leader) },
		"stop":  func(c *cluster, leader int) { c.must(c.stop(leader)) },
		"transfer": func(c *cluster, leader int) {
			c.must(c.node(leader).Group.TransferLeadership(c.changeContext(), ""))
		},
	} {
		run(t, name, options{nodes: 5}, func(c *cluster) {
			leader := c.leader()
			term := c.term()
			followers := c.rankedFollowers()
			c.restartWithSlowReplay(followers[:3]...)

			depose(c, leader)

			c.mustWrite(failoverLimit, "after the leader change")
			c.checkLeader(followers[3], term+1)
		})
	}
}

// A follower stops answering appends while raft is blocked on its state machine. The leader must
// not mistake this for a network fault.
func TestLeaderIsKeptWhileFollowersReplayTheirLogs(t *testing.T) {
	t.Parallel()
	const raftQueue = 128 // the number of batches that raft queues for the state machine
	oneEntryPerBatch := func(cfg *engine.Config) { cfg.MaxValueBytes = 8 << 20 }
	simulate(t, options{tune: oneEntryPerBatch}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		c.putKeys(leader, 2*raftQueue)

		c.restartWithSlowReplay(c.followers()...)
		c.writeInBackground(leader)
		time.Sleep(5 * stallTimeout)

		c.checkLeader(leader, term)
		c.wantValue(leader, "key0", "v")
		c.mustWrite(slowLimit, "after the replay")
		c.checkLeader(leader, term)
	})
}

// A handful of entries can contain so many writes that replaying them is much slower than loading a
// snapshot.
func TestManyBatchedWritesTriggerSnapshot(t *testing.T) {
	t.Parallel()
	simulate(t, options{nodes: 1}, func(c *cluster) {
		n := c.node(0)
		batch := n.NewBatch()
		for range 20 {
			for range 1000 {
				c.must(batch.Add(engine.Write{Key: []byte("k"), Value: make([]byte, 64)}))
			}
			c.must(batch.Do(context.Background())[0].Err)
		}

		c.awaitSnapshot(0, n.AppliedIndex())
	})
}
