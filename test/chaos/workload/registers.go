package workload

import (
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// The registers workload performs reads, puts, deletes and CAS operations on individual keys.
type registers struct{ keyspace }

// registerClient holds one client's state for the registers workload.
type registerClient struct {
	*client
	w      registers
	lastOp history.Op // supplies the next CAS's expected value; unset if Key is empty
}

// The mix of operations. The remainder are CAS operations.
const readPercent, putPercent, deletePercent = 55, 25, 6

// largeOneIn sets how often a put has a large value.
const largeOneIn = 20

func (w registers) newAction(c *client) func() { return (&registerClient{client: c, w: w}).act }

func (w registers) finalReads() (keys, prefixes []string) { return w.keys(w.profile.Registers), nil }

// act performs one random operation.
func (c *registerClient) act() {
	key := c.w.key(c.rng.IntN(c.profile.Registers))
	switch n := c.rng.IntN(100); {
	case n < readPercent:
		c.read(key)
	case n < readPercent+putPercent:
		value := c.newValue()
		if c.oneIn(largeOneIn) {
			value += largeMark
		}
		c.write(history.Op{Key: key, Kind: history.Put, Value: value})
	case n < readPercent+putPercent+deletePercent:
		c.write(history.Op{Key: key, Kind: history.Delete})
	case c.lastOp.Key == "":
		c.read(key)
	default:
		c.compareAndSet()
	}
}

// read reads key at the round's consistency level. If that is the default level, half of the reads
// omit the parameter.
func (c *registerClient) read(key string) {
	query := c.reads.query()
	if c.reads.Level == "linearizable" && c.oneIn(2) {
		query = ""
	}
	if o, ok := c.get(c.home, key, query); ok {
		c.lastOp = o
	}
}

// compareAndSet tries to replace the value that the client saw most recently.
func (c *registerClient) compareAndSet() {
	seen := c.lastOp
	c.lastOp = history.Op{}
	c.write(history.Op{Key: seen.Key, Kind: history.CAS, Value: c.newValue(), Expect: seen.Value}, ifUnchanged(seen)...)
}

// write is like client.write but also remembers the result for the next CAS.
func (c *registerClient) write(o history.Op, headers ...string) {
	if o = c.client.write(o, headers...); o.Result == history.OK {
		c.lastOp = o
	}
}

// The counters workload increments numbers using a read followed by a CAS. A missing key counts as
// 0.
type counters struct{ keyspace }

const counterKeys = 4

func (w counters) newAction(c *client) func() {
	return func() {
		seen, ok := c.get(c.home, w.key(c.rng.IntN(counterKeys)), w.reads.strongQuery())
		if ok && !c.oneIn(3) {
			c.replace(seen, strconv.Itoa(history.Number(seen.Value)+1))
		}
	}
}

func (w counters) finalReads() (keys, prefixes []string) { return w.keys(counterKeys), nil }

// The lists workload appends elements to values. It moves on to a new list every few seconds to
// keep them short.
type lists struct{ keyspace }

const listInterval = 2 * time.Second

// current returns the index of the list that is being appended to.
func (w lists) current() int { return int(w.Now() / listInterval) }

func (w lists) newAction(c *client) func() {
	return func() {
		n := w.current()
		if n > 0 && c.oneIn(4) {
			n = c.rng.IntN(n)
		}
		seen, ok := c.get(c.home, w.key(n), w.reads.strongQuery())
		if ok && n == w.current() && !c.oneIn(3) {
			c.replace(seen, strings.TrimSpace(seen.Value+" "+c.newValue()))
		}
	}
}

func (w lists) finalReads() (keys, prefixes []string) { return w.keys(w.current() + 1), nil }
