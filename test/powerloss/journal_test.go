package powerloss

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
)

// These scenarios cut the power while the log's journal is being emptied or started.

// truncation is like conflict, but the former leader is paused rather than restarted, so the entries
// that it has to remove are still in its journal.
func truncation(c *cluster) {
	leader, others := c.roles()
	writers := c.appendUncommitted(leader)
	defer writers.Wait()
	leader.Signal(syscall.SIGSTOP)
	delete(c.started, leader)

	c.kill(others...)
	c.startAndCheck(others...)

	c.started[leader] = true
	c.freezeAt(endRewind, 30, []node{leader}, func() { leader.Signal(syscall.SIGCONT) })
	c.cutAndCheck(leader)
}

// cutDuringStop cuts the power while a node is stopping and returning its directory to format 5.
func cutDuringStop(c *cluster) {
	c.startSmallWrites()
	nodes := c.shuffled()
	p := nodes[0]

	delete(c.started, p)
	c.freezeAt(logWrite, 20, []node{p}, func() { p.Signal(syscall.SIGTERM) })
	c.cut(nodes...)

	c.removeJournalInFormat5(p)
	c.startAndCheck(nodes[:2]...)
	c.startAndCheck(nodes...)
}

// cutDuringUpgrade cuts the power while a node is giving a directory in format 5 its first journal.
func cutDuringUpgrade(c *cluster) {
	c.startSmallWrites()
	nodes := c.shuffled()
	p := nodes[0]

	delete(c.started, p)
	p.Stop()
	if !c.removeJournalInFormat5(p) {
		c.t.Fatalf("%s did not leave format 5 when it stopped", p.Name)
	}

	c.freezeAt(`^create .*log\.journal`, 30, []node{p}, func() { c.start(p) })
	c.cut(nodes...)

	c.removeJournalInFormat5(p)
	c.startAndCheck(nodes[:2]...)
	c.startAndCheck(nodes...)
}

// removeJournalInFormat5 deletes p's journal if its directory has format 5, and reports whether it has.
// Version 0.1.0 would open such a directory and ignore the journal, so nothing may depend on it.
func (c *cluster) removeJournalInFormat5(p node) bool {
	if !bytes.Contains(nodeDisk(p).Contents(filepath.Join(p.Dir, "node.json")), []byte(`"format": 5`)) {
		return false
	}

	p.SwapData(func(dir string) error { return os.RemoveAll(filepath.Join(dir, "log.journal")) })
	return true
}
