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

// manyStarts is more than twice the number of incarnations that a node states without being asked.
const manyStarts = 34

// startRepeatedly starts the node of a host again and again, and kills it each time.
func (c *cluster) startRepeatedly(host int) {
	for range manyStarts {
		c.start(host)
		time.Sleep(50 * ms)
		c.kill(host)
	}
}

// awaitRefusal waits until a node has stopped with an error that wraps target and has the texts, and
// then ends its process.
func (c *cluster) awaitRefusal(host int, target error, texts ...string) {
	c.t.Helper()
	c.await(leaderLimit, name(host)+" to stop", func() bool { return c.node(host).Err() != nil })
	c.wantError(c.node(host).Err(), target, texts...)
	c.kill(host)
}

// No number of starts makes the members accept an older copy, or refuse the newest directory.
func TestRefusalLasts(t *testing.T) {
	t.Parallel()
	const informed, other, copied = 0, 1, 2
	// useOlderCopy returns the path of the newest directory.
	useOlderCopy := func(c *cluster) string {
		c.kill(copied)
		path := c.copyDir(copied)
		c.start(copied)
		c.awaitReady(slowLimit, copied)
		c.kill(copied)
		c.swapDir(copied, path)
		return path
	}
	run(t, "the copy reaches nobody", setup{}, func(c *cluster) {
		newest := useOlderCopy(c)
		c.kill(informed, other)
		c.startRepeatedly(copied)
		c.start(informed, other, copied)
		c.awaitRefusal(copied, peer.ErrOlderCopy)
		c.swapDir(copied, newest)
		c.start(copied)
		c.awaitReady(slowLimit, copied)
	})
	run(t, "the member that knows goes away", setup{}, func(c *cluster) {
		c.kill(other)
		useOlderCopy(c)
		c.start(copied)
		c.awaitRefusal(copied, peer.ErrOlderCopy)
		c.kill(informed)
		c.start(other, copied)
		c.awaitRefusal(copied, peer.ErrOlderCopy, c.hosts[copied].config.DataDir, "refused.json")
	})
	run(t, "the newest directory is copied over the refused one", setup{}, func(c *cluster) {
		newest := useOlderCopy(c)
		c.start(copied)
		c.awaitRefusal(copied, peer.ErrOlderCopy)
		c.swapDir(copied, newest)
		c.check(os.Rename(filepath.Join(newest, "refused.json"), filepath.Join(c.dataDir(copied), "refused.json")))
		c.start(copied)
		c.awaitReady(slowLimit, copied)
	})
	run(t, "a misled member has accepted the copy", setup{}, func(c *cluster) {
		c.kill(other)
		useOlderCopy(c)
		c.kill(informed)
		c.startRepeatedly(copied)
		c.start(other, copied)
		c.awaitReady(slowLimit, other, copied)
		time.Sleep(time.Second)
		c.kill(copied)
		c.start(informed)
		time.Sleep(time.Second) // the misled member passes the copy's history on
		c.start(copied)
		c.awaitRefusal(copied, peer.ErrOlderCopy)
	})
	run(t, "a healthy node restarts while a member is away", setup{}, func(c *cluster) {
		c.kill(other, copied)
		c.startRepeatedly(copied)
		c.start(other, copied)
		c.awaitReady(slowLimit, c.initialMembers()...)
		time.Sleep(time.Second)
		c.kill(copied)
		var stored struct{ Runs []string }
		c.check(datadir.ReadJSON("", filepath.Join(c.dataDir(copied), peer.IncarnationsFile), &stored))
		if len(stored.Runs) >= manyStarts {
			c.t.Errorf("the directory has %d ids after all members have accepted it, want fewer than %d", len(stored.Runs), manyStarts)
		}
	})
}

// ahead is the host whose directory is newer than the others in beginSecondHistory.
const ahead = 2

// copyRunningMajority copies the directories of n1 and n2 while they run, so that no member notices
// when the copies are used.
func (c *cluster) copyRunningMajority() {
	for _, i := range []int{0, 1} {
		dir := c.hosts[i].config.DataDir
		c.check(os.CopyFS(dir+".copy", os.DirFS(dir)))
	}
}

// startMajorityFromCopies starts n1 and n2 from the copies of copyRunningMajority.
func (c *cluster) startMajorityFromCopies() {
	c.invariants.waive(oneVote, oneLeader, completeLeader, matchingLogs, equalEntries, appliedInOrder, equalStates)
	for _, i := range []int{0, 1} {
		c.swapDir(i, c.dataDir(i)+".copy")
	}
	c.start(0, 1)
}

// beginSecondHistory takes n1 and n2 back to copies that were made while they ran, and lets them take
// so many writes. n3 has a snapshot with later writes of the first history, and does not run. meanwhile
// is called after the copies were made.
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
	c.mustWrite(slowLimit, "in the second history")
	for range writes {
		c.put(0, "second", []byte("v"))
	}
}

// A node whose snapshot has writes that the leader's history lacks serves no linearizable read, stops,
// and says what to do. Both ways out work.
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

// A node that runs while the others go back knows which entries are committed. It keeps them, although
// raft has forgotten that after a restart.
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
			c.t.Errorf("the next start: error = %v, want %v", err, transport.ErrConflict)
		}
	})
}

// revertLeader brings about the state after the leader's VM was reverted to a memory snapshot: the
// followers have an entry that the leader has forgotten, and the leader has reused its index. It returns
// with the leader cut off, and the followers stopped.
func (c *cluster) revertLeader() (leader int, followers []int) {
	c.invariants.waive(completeLeader, matchingLogs, appliedInOrder, equalStates)
	leader = c.leader()
	followers = c.followers()
	forgotten := &raft.Log{Index: c.node(leader).AppliedIndex() + 1, Term: c.term(), Type: raft.LogNoop}
	c.kill(followers...)
	c.separate(leader, followers...)
	for range 3 { // the leader's log becomes the longest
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

// A leader that has lost its recent past stops only itself, even if no other node has been elected in the
// meantime. TestConflictsAreFound covers its messages from an earlier term.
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

// A deposed leader has entries that were never committed, gets a snapshot, and leads again. A follower
// whose log ends among those entries must not get them, or take them for proof of a conflict.
func TestOutdatedEntriesAreNoConflict(t *testing.T) {
	t.Parallel()
	const deposed = 0
	tune := func(cfg *engine.Config) {
		cfg.MaxValueBytes = 8 << 20 // raft then reads one entry at a time, and does not notice a gap after it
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
		time.Sleep(4 * time.Second)    // all take a snapshot, and stop keeping entries for the two
		c.makeLeader(c.followers()[0]) // the successor still has an append for the deposed leader

		c.start(deposed)
		c.awaitReady(slowLimit, deposed)
		c.makeLeader(deposed)
		c.start(lagging)
		c.awaitEqualStates(slowLimit)
	})
}
