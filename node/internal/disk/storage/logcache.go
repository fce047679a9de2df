package storage

import "github.com/hashicorp/raft"

// logCache keeps the most recent log entries in memory.
type logCache struct {
	maxBytes int
	bytes    int
	logs     []*raft.Log // consecutive entries, oldest first
}

// get returns the entry at index, or nil if it is not cached.
func (c *logCache) get(index uint64) *raft.Log { return findEntry(c.logs, index) }

// add appends an entry, evicting the oldest ones as needed to stay within the size limit.
func (c *logCache) add(l *raft.Log) {
	if n := len(c.logs); n > 0 && c.logs[n-1].Index+1 != l.Index {
		c.reset()
	}
	c.logs = append(c.logs, l)
	c.bytes += entryBytes(l)
	for c.bytes > c.maxBytes && len(c.logs) > 0 {
		c.evictOldest()
	}
}

// drop evicts the entries from lo to hi. For simplicity, it clears the whole cache if the range
// includes the newest entry or starts after the oldest.
func (c *logCache) drop(lo, hi uint64) {
	if len(c.logs) == 0 {
		return
	}

	first := c.logs[0].Index
	last := c.logs[len(c.logs)-1].Index
	if hi < first || lo > last {
		return
	}

	if hi >= last || lo > first {
		c.reset()
		return
	}
	for range hi - first + 1 {
		c.evictOldest()
	}
}

func (c *logCache) evictOldest() {
	c.bytes -= entryBytes(c.logs[0])
	c.logs[0] = nil // don't let the backing array keep the entry alive
	c.logs = c.logs[1:]
}

func (c *logCache) reset() {
	c.logs = nil
	c.bytes = 0
}

// entryBytes estimates how much memory an entry uses.
func entryBytes(l *raft.Log) int { return len(l.Data) + len(l.Extensions) + 128 }
