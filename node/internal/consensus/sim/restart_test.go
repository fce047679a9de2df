package sim

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/engine"
)

// stopAndStartAll stops the initial members one after the other, starts them, and waits until they are ready.
func (c *cluster) stopAndStartAll() {
	c.t.Helper()
	for _, i := range c.initialMembers() {
		c.check(c.stop(i))
	}
	c.start(c.initialMembers()...)
	c.awaitReady(leaderLimit, c.initialMembers()...)
}

// awaitSnapshot waits until a node with the settings of snapshotsOften has a snapshot that includes an
// index.
func (c *cluster) awaitSnapshot(host int, index uint64) {
	c.t.Helper()
	limit := 2 * c.hosts[host].config.SnapshotInterval
	c.await(limit, "a snapshot of "+name(host), func() bool { return c.node(host).Status().Snapshot.Index >= index })
}

func TestRestartKeepsIdentityAndData(t *testing.T) {
	t.Parallel()
	runOnEachStore(t, setup{}, func(c *cluster) {
		c.putKeys(c.leader(), 20)
		before := c.node(0).Group.Report()
		c.stopAndStartAll()
		after := c.node(0).Group.Report()
		if after.Term <= before.Term || after.Member != before.Member || after.Cluster != before.Cluster {
			c.t.Errorf("report = %+v, want the member and the cluster of %+v in a later term", after, before)
		}
		for i := range 20 {
			c.wantValue(i%3, fmt.Sprint("key", i), "v")
		}
		c.awaitEqualStates(spreadLimit)
	})
}

// The leader drops entries that a follower lacks. The follower catches up, and all nodes can restart.
func TestSnapshotAndTruncation(t *testing.T) {
	t.Parallel()
	runOnEachStore(t, setup{tune: snapshotsOften}, func(c *cluster) {
		leader := c.leader()
		behind := c.followers()[0]
		last := c.node(behind).Status().Log.Last
		c.kill(behind)
		time.Sleep(2 * time.Second) // until the leader no longer keeps its log for it
		c.put(leader, "big", make([]byte, 100_000))
		c.putKeys(leader, 40)
		c.awaitSnapshot(leader, last+30)
		if s := c.node(leader).Status(); s.Log.First <= last+1 {
			c.t.Errorf("the log begins at %d, want it to lack entry %d", s.Log.First, last+1)
		}
		c.set(conditions{mbit: 100}) // so that the snapshot takes time
		c.start(behind)
		c.awaitEqualStates(catchUpLimit)
		// raft-wal still returns the removed entries of its last segment, so it sends no snapshot.
		if s := c.node(behind).Status(); s.Log.Store == "bolt" && s.Snapshot.Took == "" {
			c.t.Errorf("snapshot = %+v, want one with the time that it took", s.Snapshot)
		}
		c.stopAndStartAll()
		c.awaitEqualStates(spreadLimit)
	})
}

// A follower is killed after it has stored a snapshot of the leader, and before it has restored it. Its
// log still ends before the snapshot.
func TestFollowerKilledWhileItInstallsASnapshot(t *testing.T) {
	t.Parallel()
	runOnEachStore(t, setup{tune: snapshotsOften}, func(c *cluster) {
		leader := c.leader()
		follower := c.followers()[0]
		last := c.node(follower).Status().Log.Last
		c.kill(follower)
		c.putKeys(leader, 40)
		c.awaitSnapshot(leader, last+30)
		c.kill(leader) // the next leader does not know where the follower's log ends
		// This is the state on disk between raft's calls of SnapshotSink.Close and removeOldLogs.
		snapshots := filepath.Join(c.dataDir(follower), "snapshots")
		c.check(os.RemoveAll(snapshots))
		c.check(os.CopyFS(snapshots, os.DirFS(filepath.Join(c.dataDir(leader), "snapshots"))))
		c.start(leader)
		c.mustWrite(leaderLimit, "after the restart of the leader")
		c.start(follower)
		c.putKeys(leader, 5)
		c.awaitEqualStates(catchUpLimit)
	})
}

// A data directory is replaced by a copy from before its last run, and so lacks entries that the node has
// acknowledged. The node stops and reports the cause, also if the peer that knows the last run starts
// later. With the newest directory, the node serves again.
func TestOlderCopyOfADirectory(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		const victim = 2
		wantRefusal := func() {
			c.t.Helper()
			c.wantError(c.node(victim).Err(), peer.ErrOlderCopy, c.dataDir(victim), "put the newest copy in its place")
			c.kill(victim)
		}
		c.kill(victim)
		other := c.copyDir(victim)
		pristine := other + ".pristine"
		c.check(os.CopyFS(pristine, os.DirFS(other)))
		c.start(victim)
		c.awaitReady(leaderLimit, victim)
		c.kill(victim)
		c.swapDir(victim, other)
		for range 2 { // a supervisor restarts a node that has stopped
			c.start(victim)
			wantRefusal()
		}

		// Without a running peer, the node cannot know that its directory is old.
		c.swapDir(victim, pristine)
		c.kill(0, 1)
		c.start(victim)
		c.check(c.node(victim).Err())
		c.start(0)
		time.Sleep(2 * checkPause)
		wantRefusal()

		c.swapDir(victim, other)
		c.start(1, victim)
		c.awaitReady(leaderLimit, c.initialMembers()...)
	})
}

// A member's data directory was replaced by an empty one, and is put back later. It must not vote, and
// the node reports what has happened.
func TestReplacedDirectoryReturns(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		victim := c.followers()[0]
		other := c.followers()[1]
		c.kill(victim)
		replaced := c.copyDir(victim)
		c.empty(victim)
		c.start(victim)
		c.awaitVoter(joinLimit, victim)
		c.kill(other)
		c.put(leader, "a", []byte("precious"))
		c.kill(victim, leader)
		c.swapDir(victim, replaced)
		c.start(victim, other)
		c.mustNotHappen("a node leads without the write", func() bool { return c.leader() >= 0 })
		c.start(leader)
		c.awaitReason(leaderLimit+askPause, victim, c.dataDir(victim)+" has been replaced by another data directory")
		c.wantValue(other, "a", "precious")
	})
}

// A copy of a member's data directory that runs on another host takes no part in the cluster, and does
// not disturb it.
func TestCopyElsewhere(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		original := c.leader()
		elsewhere := c.newcomer()
		c.check(c.stop(original))
		cfg := c.hosts[original].config
		cfg.DataDir = c.copyDir(original)
		cfg.RaftListen = addressOf(elsewhere, raftPort)
		c.hosts[elsewhere].config = cfg
		c.start(elsewhere)
		time.Sleep(askPause) // if the members noted this start, they would refuse the original
		c.start(original)
		c.check(c.node(original).Err())
		c.awaitReady(leaderLimit, c.initialMembers()...)
		leader := c.leader()
		c.mustNotHappen("the copy takes part, or disturbs the cluster", func() bool {
			return c.node(elsewhere).Group.Report().Ready || c.leader() != leader || !c.node(leader).Group.Report().Primary
		})
		c.kill(elsewhere, original)
		c.start(original)
		c.putKeys(original, 1)
		c.awaitEqualStates(spreadLimit)
	})
}

// A new leader reports that it is primary only after it has applied all writes that were acknowledged
// before. With these disks, a majority responds to its first heartbeat before it has committed an entry.
func TestPrimaryHasAppliedEverything(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		c.slowDisks(600*ms, c.initialMembers()...)
		leader := c.leader()
		written, err := c.node(leader).Do(context.Background(), engine.Write{Key: []byte("a")})
		c.check(err)
		c.kill(leader)
		c.await(slowLimit, "the next primary", func() bool {
			return slices.ContainsFunc(c.running(), func(i int) bool {
				r := c.node(i).Group.Report()
				if r.Primary && r.Applied < written.Index {
					c.t.Errorf("%s is primary at index %d, want at least %d", name(i), r.Applied, written.Index)
				}
				return r.Primary
			})
		})
	})
}

// Writes that share log entries are each executed once, on all nodes.
func TestManyWritersOneState(t *testing.T) {
	t.Parallel()
	const writers, writes, keys = 64, 20, 30
	simulate(t, setup{}, func(c *cluster) {
		ctx := context.Background()
		leader := c.node(c.leader())
		var running sync.WaitGroup
		for w := range writers {
			running.Go(func() {
				for i := range writes {
					write := engine.Write{Key: fmt.Append(nil, (w*7+i)%keys), Value: fmt.Append(nil, w, i)}
					if _, err := leader.Do(ctx, write); err != nil {
						c.t.Error(err)
					}
				}
			})
		}
		running.Wait()
		c.awaitEqualStates(spreadLimit)
		var count uint64
		for i := range keys {
			v, err := leader.Get(ctx, fmt.Append(nil, i), engine.ReadOptions{})
			c.check(err)
			count += v.Writes
		}
		if count != writers*writes {
			c.t.Errorf("the keys count %d writes, want %d", count, writers*writes)
		}
	})
}

// A member has learned of an incarnation of n3 only from the others, and restarts. It still refuses the
// older copy of n3's directory, which no other member can reach.
func TestPassedOnIncarnationOutlastsARestart(t *testing.T) {
	t.Parallel()
	const copied, informed = 2, 3
	simulate(t, setup{nodes: 5}, func(c *cluster) {
		c.kill(copied, informed)
		older := c.copyDir(copied)
		c.start(copied)
		c.awaitReady(leaderLimit, copied)
		c.kill(copied)
		c.start(informed)
		time.Sleep(time.Second) // a passed-on incarnation is stored after 250 ms
		c.kill(c.running()...)

		c.swapDir(copied, older)
		c.start(informed)
		c.start(copied)
		c.await(time.Second, "the older copy to be refused", func() bool { return errors.Is(c.node(copied).Err(), peer.ErrOlderCopy) })
	})
}

// A follower that lacks many short entries gets them in a few appends. raft alone would send eight in
// each, and need 125 round trips.
func TestFollowerFarBehindNeedsFewRoundTrips(t *testing.T) {
	t.Parallel()
	const roundTrip = 100 * ms
	run(t, "three nodes", setup{}, func(c *cluster) {
		leader := c.leader()
		behind := c.followers()[0]
		c.kill(behind)
		c.putKeys(leader, 1000)
		c.set(conditions{roundTrip: roundTrip})
		c.start(behind)
		began := time.Now()
		// The handshakes with their calls back take up to 20 round trips.
		c.await(catchUpLimit+30*roundTrip, "the follower to catch up", func() bool {
			return c.node(behind).AppliedIndex() >= c.node(leader).AppliedIndex()
		})
		c.t.Log(time.Since(began))
	})
}
