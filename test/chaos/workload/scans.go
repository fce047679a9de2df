package workload

import (
	"strconv"
	"sync"
	"time"

	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
)

// The bank workload transfers money between accounts in two steps. A client withdraws from one
// account and, once that is confirmed, deposits into another. Each step is a CAS with an
// Idempotency-Key.
type bank struct{ keyspace }

const (
	maxMoveAmount = 20

	// depositTimeout limits how long a deposit is retried. After that, the money is considered to
	// be still in transit.
	depositTimeout = 30 * time.Second
)

func (w bank) finalReads() (keys, prefixes []string) { return nil, []string{w.prefix} }

func (w bank) newAction(c *client) func() {
	return func() {
		switch {
		case !c.oneIn(3):
			pair := c.rng.Perm(checker.Accounts)
			w.transfer(c, w.key(pair[0]), w.key(pair[1]), 1+c.rng.IntN(maxMoveAmount))
		case c.oneIn(2):
			c.scan(c.home, w.prefix, checker.Accounts)
		default:
			c.getMany(c.home, w.prefix, w.keys(checker.Accounts))
		}
	}
}

func (w bank) transfer(c *client, from, to string, amount int) {
	if w.move(c, c.writeTarget, from, -amount) != history.OK {
		return // the withdrawal failed or its outcome is unknown
	}
	for end := c.Now() + depositTimeout; c.Now() < end; time.Sleep(retryDelay) {
		if r := w.move(c, c.balancer, to, amount); r == history.OK || r == history.Unknown {
			return
		}
	}
}

// move makes one attempt to add amount to an account. It returns "" if the write was rejected or
// never sent.
func (w bank) move(c *client, target *endpoint, account string, amount int) history.Result {
	seen, ok := c.get(target, account, w.reads.strongQuery())
	balance := checker.Balance(seen.Value)
	if !ok || balance+amount < 0 {
		return ""
	}
	o := history.Op{Key: account, Kind: history.CAS, Value: strconv.Itoa(balance + amount), Expect: seen.Value, Amount: amount}
	return c.putUntilDecided(target, o, ifUnchanged(seen)...).Result
}

// The set workload builds several grow-only sets, which clients scan by prefix. Each element is a
// key that is written once by one client. Half of the writes require that the key does not exist.
// The rest use an Idempotency-Key and are retried until the outcome is known.
type set struct{ keyspace }

const setGroups = 24

func (w set) finalReads() (keys, prefixes []string) { return nil, w.groups(setGroups) }

func (w set) newAction(c *client) func() {
	return func() {
		group := w.group(c.rng.IntN(setGroups))
		if c.oneIn(4) {
			c.scan(c.home, group, maxPageSize)
			return
		}

		element := c.newValue()
		o := history.Op{Key: group + element, Kind: history.Put, Value: element}
		if c.oneIn(2) {
			c.write(o, "If-None-Match", "*")
			return
		}
		c.putUntilDecided(c.writeTarget, o)
	}
}

// The ladders workload repeatedly writes groups of keys in a fixed order, waiting for each write to
// be acknowledged; see checker.Ladders. Each of the balancer's clients writes its own ladder, and
// all clients read.
type ladders struct {
	keyspace
	mu sync.Mutex
	n  int // number of ladders created
}

func (w *ladders) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.n
}

// newLadder allocates a ladder and returns its key prefix.
func (w *ladders) newLadder() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.n++
	return w.group(w.n - 1)
}

func (w *ladders) finalReads() (keys, prefixes []string) { return nil, w.groups(w.count()) }

func (w *ladders) newAction(c *client) func() {
	if c.home.name != w.balancer.name {
		return func() { w.read(c) }
	}

	ladder, steps := w.newLadder(), 0 // steps counts acknowledged writes
	return func() {
		if c.oneIn(3) {
			w.read(c)
			return
		}

		rung, value := steps%checker.Rungs, steps/checker.Rungs+1
		o := history.Op{Key: ladder + strconv.Itoa(rung), Kind: history.Put, Value: strconv.Itoa(value)}
		switch c.putUntilDecided(c.writeTarget, o).Result {
		case history.OK:
			steps++
		case history.Unknown, history.Failed: // we no longer know the ladder's state, so start a new one
			ladder, steps = w.newLadder(), 0
		}
	}
}

// read reads a random ladder using a one-page scan, a three-page scan or a multi-key get.
func (w *ladders) read(c *client) {
	n := w.count()
	if n == 0 {
		return
	}

	ladder := w.group(c.rng.IntN(n))
	switch c.rng.IntN(3) {
	case 0:
		c.scan(c.home, ladder, checker.Rungs)
	case 1:
		c.scan(c.home, ladder, 2)
	case 2:
		c.getMany(c.home, ladder, keyspace{prefix: ladder}.keys(checker.Rungs))
	}
}
