package sim

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/offline"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// manyStarts is more than twice the number of incarnations that a node sends to its peers by
// default.
const manyStarts = 34

// startRepeatedly starts and kills the node on host manyStarts times.
func (c *cluster) startRepeatedly(host int) {
	for range manyStarts {
		c.start(host)
		time.Sleep(50 * ms)
		c.kill(host)
	}
}

// awaitFatalError waits for a node to fail, checks the error as wantError does, and then kills the
// process.
func (c *cluster) awaitRefusal(host int, target error, texts ...string) {
	c.t.Helper()
	c.await(leaderLimit, name(host)+" to stop", func() bool { return c.node(host).Err() != nil })
	c.wantError(c.node(host).Err(), target, texts...)
	c.kill(host)
}

// No matter how often a node restarts, the members must keep rejecting an older copy of its
// directory and accepting the current one.
func TestRefusalLasts(t *testing.T) {
	t.Parallel()
	const informed, other, copied = 0, 1, 2

	// useOlderCopy rolls the node's directory back and returns the path where the current one was
	// saved.
	useOlderCopy := func(c *cluster) string {
		c.kill(copied)
		path := c.copyDir(copied)
		c.start(copied)
		c.awaitReady(slowLimit, copied)
		c.kill(copied)
		c.swapDir(copied, path)
		return path
	}

	run(t, "the copy restarts while its peers are down", setup{}, func(c *cluster) {
		newest := useOlderCopy(c)
		c.kill(informed, other)
		c.startRepeatedly(copied)
		c.start(informed, other, copied)
		c.awaitRefusal(copied, peer.ErrOlderCopy)
		c.swapDir(copied, newest)
		c.start(copied)
		c.awaitReady(slowLimit, copied)
	})

	run(t, "the member that rejected the copy goes down", setup{}, func(c *cluster) {
		c.kill(other)
		useOlderCopy(c)
		c.start(copied)
		c.awaitRefusal(copied, peer.ErrOlderCopy)
		c.kill(informed)
		c.start(other, copied)
		c.awaitRefusal(copied, peer.ErrOlderCopy, c.hosts[copied].config.DataDir, "refused.json")
	})

	run(t, "the newest directory is copied over the rejected one", setup{}, func(c *cluster) {
		newest := useOlderCopy(c)
		c.start(copied)
		c.awaitRefusal(copied, peer.ErrOlderCopy)
		c.swapDir(copied, newest)
		c.check(os.Rename(filepath.Join(newest, "refused.json"), filepath.Join(c.dataDir(copied), "refused.json")))
		c.start(copied)
		c.awaitReady(slowLimit, copied)
	})

	run(t, "an uninformed member has accepted the copy", setup{}, func(c *cluster) {
		c.kill(other)
		useOlderCopy(c)
		c.kill(informed)
		c.startRepeatedly(copied)
		c.start(other, copied)
		c.awaitReady(slowLimit, other, copied)
		time.Sleep(time.Second)

		c.kill(copied)
		c.start(informed)
		time.Sleep(time.Second) // let the uninformed member spread the copy's history
		c.start(copied)
		c.awaitRefusal(copied, peer.ErrOlderCopy)
	})

	run(t, "a healthy node restarts while a member is down", setup{}, func(c *cluster) {
		c.kill(other, copied)
		c.startRepeatedly(copied)
		c.start(other, copied)
		c.awaitReady(slowLimit, c.initialMembers()...)
		time.Sleep(time.Second)
		c.kill(copied)

		var stored struct{ Runs []string }
		c.check(datadir.ReadJSON("", filepath.Join(c.dataDir(copied), peer.IncarnationsFile), &stored))
		if len(stored.Runs) >= manyStarts {
			c.t.Errorf("%d incarnations are still stored after all members accepted the latest, want fewer than %d",
				len(stored.Runs), manyStarts)
		}
	})
}

// aheadHost is the one host that forkHistory does not roll back.
const ahead = 2

// copyRunningMajority copies the directories of n1 and n2 while they are running, so that a
// rollback to the copies goes undetected.
func (c *cluster) copyRunningMajority() {
	for _, i := range []int{0, 1} {
		dir := c.hosts[i].config.DataDir
		c.check(os.CopyFS(dir+".copy", os.DirFS(dir)))
	}
}

// startMajorityFromCopies starts n1 and n2 from the copies made by copyRunningMajority.
func (c *cluster) startMajorityFromCopies() {
	c.invariants.waive(oneVote, oneLeader, completeLeader, matchingLogs, equalEntries, appliedInOrder, equalStates)
	for _, i := range []int{0, 1} {
		c.swapDir(i, c.dataDir(i)+".copy")
	}
	c.start(0, 1)
}

// forkHistory rolls n1 and n2 back to live copies of their directories and then sends them the
// given number of writes. It leaves n3 stopped, with a snapshot containing writes that the rollback
// discarded. afterCopy is called right after the copies are taken.
func (c *cluster) beginSecondHistory(writes int, meanwhile func()) {
	c.makeLeader(0)
	c.put(0, "owner", []byte("alice"))
	time.Sleep(spreadLimit)
	c.copyRunningMajority()

	meanwhile()
	c.put(0, "owner", []byte("bob"))
	c.putKeys(0, 20)
	c.awaitSnapshot(ahead, c.node(0).AppliedIndex()-1)

	c.kill(c.running()...)
	c.startMajorityFromCopies()
	c.mustWrite(slowLimit, "after the rollback")
	for range writes {
		c.put(0, "second", []byte("v"))
	}
}

// If a node's snapshot contains writes that are missing from the leader's history, it must fail
// linearizable reads and stop with instructions for the operator. Both suggested fixes, wiping and
// recovering, should work.
func TestConflictStopsANode(t *testing.T) {
	t.Parallel()
	keepsItsLog := setup{tune: func(cfg *engine.Config) {
		if cfg.ID == name(ahead) {
			cfg.SnapshotInterval = time.Second
			cfg.SnapshotThreshold = 1
		}
	}}
	meetLeader := func(c *cluster) {
		c.start(ahead)
		if got, err := c.get(ahead, "owner", engine.ReadOptions{Level: engine.Linearizable}); err == nil {
			c.t.Errorf("a linearizable read returned %q, want an error", got)
		}
		c.awaitRefusal(ahead, transport.ErrConflict, c.hosts[ahead].config.DataDir, "dengine-node recover")
	}

	t.Run("the leader has a longer log", func(t *testing.T) {
		t.Parallel()
		runOnEachStore(t, keepsItsLog, func(c *cluster) {
			c.beginSecondHistory(40, func() {})
			meetLeader(c)
			c.empty(ahead)
			c.start(ahead)
			c.awaitVoter(joinLimit, ahead)
			c.wantValue(ahead, "owner", "alice")
		})
	})

	t.Run("the leader has a shorter log", func(t *testing.T) {
		t.Parallel()
		runOnEachStore(t, keepsItsLog, func(c *cluster) {
			c.beginSecondHistory(0, func() {})
			meetLeader(c)
			c.kill(0, 1)
			c.start(ahead)
			c.awaitRefusal(ahead, transport.ErrConflict)
			c.recover(ahead)
			c.start(ahead)
			c.mustWrite(slowLimit, "after the recovery")
			c.wantValue(ahead, "owner", "bob")
		})
	})

	t.Run("both histories have the same terms", func(t *testing.T) {
		t.Parallel()
		runOnEachStore(t, keepsItsLog, func(c *cluster) {
			c.beginSecondHistory(3, func() { c.makeLeader(1) })
			meetLeader(c)
		})
	})

	t.Run("the terms are the same, and the leader sends only later entries", func(t *testing.T) {
		t.Parallel()
		runOnEachStore(t, keepsItsLog, func(c *cluster) {
			c.beginSecondHistory(40, func() { c.makeLeader(1) })
			c.makeLeader(c.followers()[0])
			meetLeader(c)
		})
	})
}

// A node that stays up while the others are rolled back knows which of its entries are committed.
// It must keep protecting them after a restart, even though raft loses the commit index.
func TestConflictOutlastsARestart(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		c.makeLeader(0)
		time.Sleep(spreadLimit)
		c.copyRunningMajority()
		c.putKeys(0, 5)
		time.Sleep(spreadLimit)

		c.separate(ahead, 0, 1)
		c.kill(0, 1)
		c.startMajorityFromCopies()
		c.awaitReady(slowLimit, 0, 1)

		c.heal()
		c.awaitRefusal(ahead, transport.ErrConflict)

		c.start(ahead)
		if err := c.node(ahead).Err(); !errors.Is(err, transport.ErrConflict) {
			c.t.Errorf("error after restarting = %v, want %v", err, transport.ErrConflict)
		}
	})
}

// revertLeader simulates reverting the leader's VM to a memory snapshot: the followers have an
// entry that the leader has lost, and the leader has reused its index. It leaves the leader
// partitioned and the followers stopped.
func (c *cluster) revertLeader() (leader int, followers []int) {
	c.invariants.waive(completeLeader, matchingLogs, appliedInOrder, equalStates)
	leader = c.leader()
	followers = c.followers()
	forgotten := &raft.Log{Index: c.node(leader).AppliedIndex() + 1, Term: c.term(), Type: raft.LogNoop}

	c.kill(followers...)
	c.separate(leader, followers...)
	for range 3 { // give the leader the longest log
		c.writeInBackground(leader)
		time.Sleep(10 * ms)
	}

	for _, i := range followers {
		dir, err := datadir.Open(c.dataDir(i), name(i), "")
		c.check(err)
		store, err := offline.OpenStore(dir, zap.NewNop(), c.check)
		c.check(err)
		c.check(store.Load(nil, func(*raft.Log) {}))
		c.check(errors.Join(store.StoreLog(forgotten), store.Close(), dir.Close()))
		c.invariants.noteExchange(i)
	}
	return leader, followers
}

// A reverted leader must stop without taking any other node down, even if no new leader has been
// elected. The transport's conflict tests cover the messages it sends from an earlier term.
func TestRevertedLeaderHarmsOnlyItself(t *testing.T) {
	t.Parallel()
	for title, meet := range map[string]func(c *cluster, reverted int, healthy []int){
		"the same term": func(c *cluster, _ int, healthy []int) {
			c.heal()
			c.start(healthy...)
		},
		"a later term": func(c *cluster, reverted int, healthy []int) {
			c.kill(reverted)
			c.heal()
			c.start(append(healthy, reverted)...)
		},
	} {
		run(t, title, setup{}, func(c *cluster) {
			reverted, healthy := c.revertLeader()
			meet(c, reverted, healthy)
			c.awaitRefusal(reverted, transport.ErrConflict)
			c.mustWrite(afterCrash, "without the reverted node")
			c.settle(catchUpLimit)
		})
	}
}

// A deposed leader with uncommitted entries installs a snapshot and is later re-elected. If a
// follower's log ends within the range of those stale entries, it must not receive them or treat
// them as a conflict.
func TestOutdatedEntriesAreNoConflict(t *testing.T) {
	t.Parallel()
	const deposed = 0
	tune := func(cfg *engine.Config) {
		cfg.MaxValueBytes = 8 << 20 // makes raft read one entry at a time, so it misses any gap that follows
		if cfg.ID != name(deposed) {
			snapshotsOften(cfg)
		}
	}

	runOnEachStore(t, setup{nodes: 5, tune: tune}, func(c *cluster) {
		c.makeLeader(deposed)
		c.separate(deposed, c.everyHost()...)
		for range 6 {
			c.writeInBackground(deposed)
			time.Sleep(10 * ms)
		}

		c.kill(deposed)
		c.reset(deposed)
		c.heal()
		time.Sleep(leaderLimit)

		successor := c.leader()
		lagging := c.followers()[0]
		c.kill(lagging)
		c.putKeys(successor, 60)
		time.Sleep(4 * time.Second)    // let everyone snapshot and stop retaining entries for the dead nodes
		c.makeLeader(c.followers()[0]) // successor still has an append pending for the deposed leader

		c.start(deposed)
		c.awaitReady(slowLimit, deposed)
		c.makeLeader(deposed)
		c.start(lagging)
		c.awaitEqualStates(slowLimit)
	})
}
