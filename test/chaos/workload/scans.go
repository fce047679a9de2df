package workload

import (
	"strconv"
	"sync"
	"time"

	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
)

// bank is a workload of accounts between which clients move money. A client withdraws an amount from one account. When
// the withdrawal is certain, it deposits the amount in another. Both are CAS with an Idempotency-Key.
type bank struct{ keyspace }

const (
	mostMoved = 20
	// depositFor is the time for which a deposit is tried. After that, the amount counts as being moved.
	depositFor = 30 * time.Second
)

func (w bank) last() (keys, prefixes []string) { return nil, []string{w.prefix} }

func (w bank) join(c *client) func() {
	return func() {
		switch {
		case !c.chance(3):
			pair := c.random.Perm(checker.Accounts)
			w.transfer(c, w.key(pair[0]), w.key(pair[1]), 1+c.random.IntN(mostMoved))
		case c.chance(2):
			c.scan(c.here, w.prefix, checker.Accounts)
		default:
			c.getMany(c.here, w.prefix, w.keys(checker.Accounts))
		}
	}
}

func (w bank) transfer(c *client, from, to string, amount int) {
	if w.move(c, c.writesAt, from, -amount) != history.OK {
		return // the withdrawal was not executed, or its outcome is unknown
	}
	for end := c.Now() + depositFor; c.Now() < end; time.Sleep(retryPause) {
		if r := w.move(c, c.front, to, amount); r == history.OK || r == history.Unknown {
			return
		}
	}
}

// move changes the balance of an account once. It returns "" if the write was rejected, or not sent.
func (w bank) move(c *client, at *place, account string, amount int) history.Result {
	seen, ok := c.get(at, account, w.reads.strong())
	held := checker.Balance(seen.Value)
	if !ok || held+amount < 0 {
		return ""
	}
	o := history.Op{Key: account, Kind: history.CAS, Value: strconv.Itoa(held + amount), Expect: seen.Value, Amount: amount}
	return c.certain(at, o, unchanged(seen)...).Result
}

// set is a workload of sets that only grow. Each element is a key that one client puts once: half of them on the
// condition that the key does not exist, the others with an Idempotency-Key until the outcome is certain. The elements
// have several prefixes, which clients scan.
type set struct{ keyspace }

const setGroups = 24

func (w set) last() (keys, prefixes []string) { return nil, w.groups(setGroups) }

func (w set) join(c *client) func() {
	return func() {
		group := w.group(c.random.IntN(setGroups))
		if c.chance(4) {
			c.scan(c.here, group, mostItems)
			return
		}
		element := c.newValue()
		o := history.Op{Key: group + element, Kind: history.Put, Value: element}
		if c.chance(2) {
			c.write(o, "If-None-Match", "*")
			return
		}
		c.certain(c.writesAt, o)
	}
}

// ladders is a workload of groups of keys, the rungs. A single client writes the rungs of a ladder in a fixed order,
// again and again, each after the previous write was acknowledged (see checker.Ladders). All clients read. Clients of
// the balancer write too.
type ladders struct {
	keyspace
	mu sync.Mutex
	n  int // number of ladders so far
}

// count returns the number of ladders.
func (w *ladders) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.n
}

// build starts a new ladder, and returns its prefix.
func (w *ladders) build() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.n++
	return w.group(w.n - 1)
}

func (w *ladders) last() (keys, prefixes []string) { return nil, w.groups(w.count()) }

func (w *ladders) join(c *client) func() {
	if c.here.name != w.front.name {
		return func() { w.read(c) }
	}
	ladder, steps := w.build(), 0 // number of acknowledged writes to the ladder
	return func() {
		if c.chance(3) {
			w.read(c)
			return
		}
		o := history.Op{Key: ladder + strconv.Itoa(steps%checker.Rungs), Kind: history.Put, Value: strconv.Itoa(steps/checker.Rungs + 1)}
		switch c.certain(c.writesAt, o).Result {
		case history.OK:
			steps++
		case history.Unknown, history.Failed: // the state of the ladder is unknown
			ladder, steps = w.build(), 0
		}
	}
}

// read reads all rungs of a random ladder: in one page, in three pages, or by their names.
func (w *ladders) read(c *client) {
	n := w.count()
	if n == 0 {
		return
	}
	ladder := w.group(c.random.IntN(n))
	switch c.random.IntN(3) {
	case 0:
		c.scan(c.here, ladder, checker.Rungs)
	case 1:
		c.scan(c.here, ladder, 2)
	case 2:
		c.getMany(c.here, ladder, keyspace{prefix: ladder}.keys(checker.Rungs))
	}
}
