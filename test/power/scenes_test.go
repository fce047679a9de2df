package power

import (
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/test/harness"
)

// A scene begins and ends with a complete cluster, and cuts the power in between.
var scenes = map[string]func(*cluster){
	"append":            underLoad(false, syncOfLog, 4),
	"long append":       underLoad(true, syncOfLog, 12),
	"new segment":       underLoad(true, growthOfLog, 10),
	"snapshot":          underLoad(true, syncOfSnapshot, 16),
	"compaction":        underLoad(true, `^fsync .*snapshots$`, 20),
	"slow leader":       slowLeader,
	"election":          election,
	"kill":              killThenCut,
	"start":             cutDuringStart,
	"conflict":          conflict,
	"failed fsync":      failedSync,
	"installation":      installation,
	"new member":        newMember,
	"restore":           restore,
	"restore at a node": restoreAtNode,
	"recover":           recoverOne,
}

// Patterns for the operations of a disk; see powerdisk.Disk.FreezeAt.
const (
	logFile        = `(\.wal|raft\.db)$`
	syncOfLog      = `^fsync .*` + logFile
	growthOfLog    = `^create .*wal/meta\.json|^truncate .*raft\.db`
	syncOfSnapshot = `^fsync .*state\.bin`
)

// firstStart cuts the power while the nodes create their directories and bootstrap the cluster.
func firstStart(c *cluster) {
	pattern := "."
	span := 70
	if c.dice.IntN(2) == 0 {
		pattern = logFile
		span = 6
	}
	c.freezeAt(pattern, span, c.Nodes, func() { c.start(c.Nodes...) })
	c.cut(c.Nodes...)
	c.checkAndSettle()
}

// underLoad returns a scene that cuts the power while clients write; see cluster.freezeAt.
func underLoad(hasLongValues bool, pattern string, span int) func(*cluster) {
	return func(c *cluster) {
		if hasLongValues {
			c.writeLong()
		} else {
			c.writeShort()
		}
		nodes := c.victims()
		c.freezeAt(pattern, span, nodes, func() {})
		c.cutAndCheck(nodes...)
	}
}

// slowLeader stops the disks of the leader and of a follower some time before the cut. Only the third
// node stores entries meanwhile, so no new write may be acknowledged.
func slowLeader(c *cluster) {
	c.writeShort()
	leader, others := c.roles()
	diskOf(leader).Freeze()
	diskOf(others[0]).Freeze()
	before := c.clients.ackCount()
	// Each client may still get the response to an earlier write. More responses are a fault, which
	// the check reports.
	harness.Within(300*time.Millisecond, func() bool { return c.clients.ackCount() > before+2*len(c.Nodes) })
	c.cutAndCheck(leader, others[0], others[1])
}

// election cuts the power of the leader, and that of the others while they vote or right after.
func election(c *cluster) {
	c.writeShort()
	leader, others := c.roles()
	if c.isWorstCase || c.dice.IntN(4) == 0 {
		c.cut(leader)
		c.roles()
	} else {
		c.freezeAt("votes", 7, others, func() { c.cut(leader) })
	}
	c.cutAndCheck(others...)
}

// killThenCut kills nodes before an fsync. The next run finds what was not synced, and relies on it.
// Then the power fails.
func killThenCut(c *cluster) {
	c.writeLong()
	patterns := []string{syncOfLog, `^fsync .*wal$|^truncate .*raft\.db`, `^fsync .*snapshots$`}
	pattern := patterns[0]
	if !c.isWorstCase {
		pattern = patterns[c.dice.IntN(len(patterns))]
	}
	p := c.shuffled()[0]
	c.freezeAt(pattern, 1, []node{p}, func() {})
	c.kill(c.Nodes...)
	c.restartAndCut(p)
	c.check(c.Nodes...)
	c.cutAndCheck(c.shuffled()...)
}

// cutDuringStart cuts the power while the nodes start after a cut or a kill.
func cutDuringStart(c *cluster) {
	c.writeLong()
	c.freezeAt(syncOfLog, 8, c.Nodes, func() {})
	if c.dice.IntN(2) == 0 {
		c.cut(c.Nodes...)
	} else {
		c.kill(c.Nodes...)
	}
	c.freezeAt(".", 40, c.Nodes, func() { c.start(c.Nodes...) })
	c.cutAndCheck(c.shuffled()...)
}

// conflict cuts the power while an old leader replaces entries at the end of its log, or right after.
func conflict(c *cluster) {
	leader, others := c.roles()
	diskOf(others[0]).Freeze()
	diskOf(others[1]).Freeze()
	var writers sync.WaitGroup
	goal := c.logOf(leader).Last + 2
	harness.Within(trapTime, func() bool {
		writers.Go(func() { c.clients.put(leader, "uncommitted", "1") })
		return c.logOf(leader).Last > goal
	})
	c.kill(c.Nodes...)
	writers.Wait()
	diskOf(leader).Sync() // log.end names the uncommitted entries
	c.check(others...)
	if c.isWorstCase {
		c.check(c.Nodes...)
	} else {
		c.freezeAt(`log\.end`, 10, []node{leader}, func() { c.start(leader) })
	}
	c.cutAndCheck(leader)
}

// logRange has the indexes of the first and the last entry of a log.
type logRange struct{ First, Last uint64 }

// logOf returns the range of a node's log, or zeros if the node does not respond. Last also covers the
// newest snapshot.
func (c *cluster) logOf(p node) logRange {
	var status struct {
		Log      logRange
		Snapshot struct{ Index uint64 }
	}
	_ = c.Ask(p, "/status", time.Second, &status)
	return logRange{status.Log.First, max(status.Log.Last, status.Snapshot.Index)}
}

// failedSync lets an fsync of a log fail. The node exits, and starts again with the lost write in its
// page cache.
func failedSync(c *cluster) {
	_, others := c.roles()
	p := others[0]
	segments, _ := filepath.Glob(filepath.Join(p.Dir, "wal", "*.wal")) // the pattern is valid
	for _, path := range segments {
		_, _ = os.ReadFile(path) // FUSE caches a short write only if its page is in the cache already
	}
	skip := 1 // the second fsync of an append to raft.db is that of the meta page
	if !c.isWorstCase {
		skip = c.dice.IntN(2)
	}
	diskOf(p).FailSync(logFile, skip)
	delete(c.started, p)
	c.writeShort()
	p.Wait()
	c.kill(c.Nodes...)
	c.restartAndCut(p)
	c.check(c.Nodes...)
}

// restartAndCut starts a node while no other one runs, and cuts its power. All entries that the node
// has found at its start must survive, because it would acknowledge them without storing them again.
func (c *cluster) restartAndCut(p node) {
	c.t.Helper()
	lastAfterStart := func() (last uint64) {
		c.start(p)
		c.await(p.Name+" to report its log", func() bool {
			last = c.logOf(p).Last
			return last > 0
		})
		return last
	}
	before := lastAfterStart()
	c.cut(p)
	if after := lastAfterStart(); after < before {
		c.t.Fatalf("%s has started with the entries up to %d, but its disk has only those up to %d", p.Name, before, after)
	}
}

// installation cuts the power while a follower receives a snapshot.
func installation(c *cluster) {
	leader, others := c.roles()
	behind := others[0]
	needed := c.logOf(leader).Last + 5
	c.cut(behind)
	c.writeShort()
	// A snapshot takes 100 appends, so on a slow machine each append needs a time limit of its own.
	for log := c.logOf(leader); log.First <= needed; {
		if log.Last > needed+10_000 {
			c.t.Fatalf("the log of %s has the entries %d to %d, and is not compacted", leader.Name, log.First, log.Last)
		}
		before := log.Last
		c.await("another entry", func() bool {
			leader, _ = c.roles()
			log = c.logOf(leader)
			return log.Last > before
		})
	}
	c.freezeAt(syncOfSnapshot, 30, []node{behind}, func() { c.start(behind) })
	nodes := append([]node{behind}, c.shuffled(behind)...)
	c.cutAndCheck(nodes[:1+c.dice.IntN(3)]...)
}

// newMember cuts the power while an emptied node joins: the leader removes the old member, adds a
// learner, and promotes it.
func newMember(c *cluster) {
	_, others := c.roles()
	c.empty(others[0])
	c.writeShort()
	c.freezeAt(`node\.json`, 100, others[:1], func() { c.start(others[0]) })
	c.cut(c.Nodes...)
	c.checkAndSettle()
}

// restore cuts the power right after a backup, and then while the backup is restored.
func restore(c *cluster) {
	leader, _ := c.roles()
	leader.Backup()
	c.cut(leader)
	c.empty(c.Nodes...)
	c.bootstrap(leader, "restore", backupOf(leader))
}

// restoreAtNode cuts the power while an empty node that runs restores a backup, as on Kubernetes.
func restoreAtNode(c *cluster) {
	p := c.Nodes[0] // only the first initial member restores
	p.Backup()
	c.empty(c.Nodes...)
	startWaiting := func() {
		for _, n := range c.Nodes {
			c.started[n] = true
			n.StartWith("--initial-cluster-state", "existing")
		}
		c.await("the admin socket", func() bool {
			err := admin.At(p.Dir, nil).Members(c.t.Context(), nil)
			return err == nil
		})
	}
	startRestore := func() *harness.Process {
		program := filepath.Join(harness.FaultyPrograms(c.t), "dengine-node")
		return harness.Foreign(c.t, c.t.TempDir(), program, []string{"restore", "--data-dir", p.Dir, backupOf(p)})
	}
	startWaiting()
	var command *harness.Process
	c.freezeAt("snapshots", 60, []node{p}, func() { command = startRestore() })
	command.Kill()
	c.cut(c.Nodes...)
	startWaiting()
	if command.Wait() != 0 {
		startRestore().Wait() // fails if the first call has come far enough
	}
	c.checkAndSettle()
}

// backupOf returns the file that harness.Process.Backup writes.
func backupOf(p node) string { return filepath.Join(p.Disk.Path(), "backup") }

// recoverOne cuts the power of all nodes, and then while the leader's data is recovered.
func recoverOne(c *cluster) {
	leader, others := c.roles()
	c.cut(c.Nodes...)
	c.empty(others...)
	c.bootstrap(leader, "recover", "--yes")
}

// bootstrap cuts the power during a command that bootstraps a cluster at p, or right after it. If the
// command has not succeeded, the operator repeats it. Another cut hits the only member while clients
// write.
func (c *cluster) bootstrap(p node, command ...string) {
	c.t.Helper()
	if c.isWorstCase {
		p.StartWith(command...)
		p.Wait()
	} else {
		c.freezeAt("successor", 130, []node{p}, func() { p.StartWith(command...) })
	}
	c.cut(p)
	if p.Wait() != 0 {
		p.StartWith(command...)
		p.Wait() // restore fails if the first call has come far enough; the check finds other failures
	}
	c.check(p)
	c.writeShort()
	c.cut(p)
	c.check(p)
	c.checkAndSettle()
}
