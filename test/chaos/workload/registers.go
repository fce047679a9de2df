package workload

import (
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// registers is a workload of keys that are read, put, deleted, and compared and set.
type registers struct{ keyspace }

// registrar is a client's part in the workload.
type registrar struct {
	*client
	w    registers
	last history.Op // last operation of the client, for the next CAS; without a key, there is none
}

// Percentages of the requests. The rest are CAS.
const reads, puts, deletes = 55, 25, 6

func (w registers) join(c *client) func() { return (&registrar{client: c, w: w}).act }

func (w registers) last() (keys, prefixes []string) { return w.keys(w.p.Registers), nil }

// act executes one operation.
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

// read reads with the consistency of the round. If that is the nodes' default, half of the reads do not specify it.
func (c *registrar) read(key string) {
	query := c.reads.query()
	if c.reads.Level == "linearizable" && c.chance(2) {
		query = ""
	}
	if o, ok := c.get(c.here, key, query); ok {
		c.last = o
	}
}

// compareAndSet replaces the value that the client has seen last, if it is unchanged.
func (c *registrar) compareAndSet() {
	seen := c.last
	c.last = history.Op{}
	c.write(history.Op{Key: seen.Key, Kind: history.CAS, Value: c.newValue(), Expect: seen.Value}, unchanged(seen)...)
}

// write writes, and remembers the result for the next CAS.
func (c *registrar) write(o history.Op, headers ...string) {
	if o = c.client.write(o, headers...); o.Result == history.OK {
		c.last = o
	}
}

// counters is a workload of keys that hold a number, or 0 without a value. A client reads a number, and writes the next
// one if the key is unchanged.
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

// lists is a workload of values to which clients append elements. A new list starts every few seconds, so that none
// becomes long.
type lists struct{ keyspace }

const listTime = 2 * time.Second

// newest returns the number of the current list.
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
