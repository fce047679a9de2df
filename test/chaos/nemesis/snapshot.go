package nemesis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// logInstalled is what raft logs when a follower has installed its leader's snapshot.
const logInstalled = "Installed remote snapshot"

// Snapshots returns how many snapshots of a leader the nodes have installed since the cluster started.
func (c *Cluster) Snapshots() (n int) {
	for _, p := range c.All() {
		n += strings.Count(p.Log(), logInstalled)
	}
	return n
}

// compactTime is the time limit for the other nodes to remove the entries that a follower lacks. It is shorter than
// harness.Patience, because another fault may wait for the follower.
const compactTime = 45 * time.Second

// behind keeps a follower down until no other node has the entries that it lacks. So it must install a snapshot. Every
// other time, it is killed again right after that, when its log may still be the old one.
func behind(c *Cluster, r *Random) (string, func()) {
	followers := c.members(c.leader(r))
	p := followers[r.IntN(len(followers))]
	killsAgain := r.deal(2) == 0
	up := c.keepDown(p)
	isCompacted := c.awaitCompaction()
	if isCompacted {
		c.restartWALNodes()
	}
	up()
	if !isCompacted {
		return fmt.Sprintf("kept %s down, but the others kept their entries", p.Name), func() {}
	}
	if !harness.Within(settleTime, func() bool { return strings.Contains(p.RunLog(), logInstalled) }) {
		return fmt.Sprintf("kept %s down until it needed a snapshot, which it has not installed yet", p.Name), func() {}
	}
	what := fmt.Sprintf("kept %s down until it needed a snapshot", p.Name)
	if killsAgain {
		return what + ", and killed it when it had installed one", c.keepDown(p)
	}
	return what, func() {}
}

// awaitCompaction waits until the running members have removed all entries that exist now, and the next one. It returns
// false after compactTime, or if the log has not grown for settleTime.
func (c *Cluster) awaitCompaction() bool {
	began := time.Now()
	var wanted, newest uint64
	for grewAt := began; time.Since(grewAt) < settleTime && time.Since(began) < compactTime; time.Sleep(100 * ms) {
		var firsts []uint64
		for _, p := range c.awake() {
			log := c.logOf(p)
			firsts = append(firsts, log.First)
			if log.Last > newest {
				newest = log.Last
				grewAt = time.Now()
			}
		}
		wanted = cmp.Or(wanted, newest)
		if len(firsts) > 0 && slices.Min(firsts) > wanted+1 {
			return true
		}
	}
	return false
}

// restartWALNodes restarts the running members that use raft-wal. Until then, raft-wal still returns the removed entries
// of its last segment, which holds the log of a whole round.
func (c *Cluster) restartWALNodes() {
	nodes := slices.DeleteFunc(c.awake(), func(p *harness.Process) bool { return c.logOf(p).Store == "bolt" })
	c.keepDown(nodes...)()
}

// logStatus is what a node reports about its log.
type logStatus struct {
	Store string
	First uint64
	Last  uint64
}

// logOf returns the status of a node's log, or the zero value if the node does not respond.
func (c *Cluster) logOf(p *harness.Process) logStatus {
	var s struct{ Log logStatus }
	_ = c.Ask(p, "/status", askTime, &s) // s stays empty
	return s.Log
}
