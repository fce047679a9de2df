package storage

import "github.com/hashicorp/raft"

// logCache holds the newest entries of the log in memory.
type logCache struct {
	max   int // limit for bytes
	bytes int
	logs  []*raft.Log // consecutive
}

// get returns the entry at index, or nil.
func (c *logCache) get(index uint64) *raft.Log { return entryIn(c.logs, index) }

// add adds the newest entry, and evicts the oldest ones if the cache exceeds its limit.
func (c *logCache) add(l *raft.Log) {
	if n := len(c.logs); n > 0 && c.logs[n-1].Index+1 != l.Index {
		c.reset()
	}
	c.logs = append(c.logs, l)
	c.bytes += logBytes(l)
	for c.bytes > c.max && len(c.logs) > 0 {
		c.evictOldest()
	}
}

// drop removes the entries from lo to hi. If these include the newest entry, or do not begin with
// the oldest one, drop empties the whole cache for simplicity.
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
	c.bytes -= logBytes(c.logs[0])
	c.logs[0] = nil // the backing array stays in use
	c.logs = c.logs[1:]
}

func (c *logCache) reset() {
	c.logs = nil
	c.bytes = 0
}

// logBytes returns the approximate memory use of an entry.
func logBytes(l *raft.Log) int { return len(l.Data) + len(l.Extensions) + 128 }
