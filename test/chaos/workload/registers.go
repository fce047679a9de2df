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
type registrar struct {
	*client
	w    registers
	last history.Op // supplies the next CAS's expected value; unset if Key is empty
}

// The mix of operations. The remainder are CAS operations.
const reads, puts, deletes = 55, 25, 6

func (w registers) join(c *client) func() { return (&registrar{client: c, w: w}).act }

func (w registers) last() (keys, prefixes []string) { return w.keys(w.p.Registers), nil }

// act performs one random operation.
func (c *registrar) act() {
	key := c.w.key(c.random.IntN(c.p.Registers))
	switch n := c.random.IntN(100); {
	case n < reads:
		c.read(key)
	case n < reads+puts:
		c.write(history.Op{Key: key, Kind: history.Put, Value: c.newValue()})
	case n < reads+puts+deletes:
		c.write(history.Op{Key: key, Kind: history.Delete})
	case c.last.Key == "":
		c.read(key)
	default:
		c.compareAndSet()
	}
}

// read reads key at the round's consistency level. If that is the default level, half of the reads
// omit the parameter.
func (c *registrar) read(key string) {
	query := c.reads.query()
	if c.reads.Level == "linearizable" && c.chance(2) {
		query = ""
	}
	if o, ok := c.get(c.here, key, query); ok {
		c.last = o
	}
}

// compareAndSet tries to replace the value that the client saw most recently.
func (c *registrar) compareAndSet() {
	seen := c.last
	c.last = history.Op{}
	c.write(history.Op{Key: seen.Key, Kind: history.CAS, Value: c.newValue(), Expect: seen.Value}, unchanged(seen)...)
}

// write is like client.write but also remembers the result for the next CAS.
func (c *registrar) write(o history.Op, headers ...string) {
	if o = c.client.write(o, headers...); o.Result == history.OK {
		c.last = o
	}
}

// The counters workload increments numbers using a read followed by a CAS. A missing key counts as
// 0.
type counters struct{ keyspace }

const counterKeys = 4

func (w counters) join(c *client) func() {
	return func() {
		seen, ok := c.get(c.here, w.key(c.random.IntN(counterKeys)), w.reads.strong())
		if ok && !c.chance(3) {
			c.replace(seen, strconv.Itoa(history.Number(seen.Value)+1))
		}
	}
}

func (w counters) last() (keys, prefixes []string) { return w.keys(counterKeys), nil }

// The lists workload appends elements to values. It moves on to a new list every few seconds to
// keep them short.
type lists struct{ keyspace }

const listTime = 2 * time.Second

// current returns the index of the list that is being appended to.
func (w lists) newest() int { return int(w.Now() / listTime) }

func (w lists) join(c *client) func() {
	return func() {
		n := w.newest()
		if n > 0 && c.chance(4) {
			n = c.random.IntN(n)
		}
		seen, ok := c.get(c.here, w.key(n), w.reads.strong())
		if ok && n == w.newest() && !c.chance(3) {
			c.replace(seen, strings.TrimSpace(seen.Value+" "+c.newValue()))
		}
	}
}

func (w lists) last() (keys, prefixes []string) { return w.keys(w.newest() + 1), nil }
