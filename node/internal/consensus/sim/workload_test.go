package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
)

// Key prefixes used by the workload. The key space is kept small to create contention.
const (
	textPrefix    = modelPrefix + "text/"
	numberPrefix  = modelPrefix + "number/"
	receiptPrefix = modelPrefix + "receipt/" // every transaction writes its tag to one of these
	leasePrefix   = modelPrefix + "lease/"   // written rarely enough that they expire
	burstPrefix   = modelPrefix + "burst/"
)

const (
	numWriters = 3
	// maxRetries is the maximum number of retries for a write with a deduplication id.
	maxRetries = 8
)

// A client sends a random mix of requests and has the model check each response. It is not safe for
// concurrent use.
type client struct {
	cluster    *cluster
	model      *model
	ctx        context.Context
	background *sync.WaitGroup
	rng        *rand.Rand

	id          uint64
	writeNumber uint64 // number of the most recent write
	session     engine.SessionID
	sequence    uint64
	pastWrites  []preparedWrite // past writes that had a deduplication id
}

// A preparedWrite is a write that can be sent more than once.
type preparedWrite struct {
	write *write
	id    engine.DedupID
	send  func(*engine.Node) (engine.Result, error)
}

// fork returns a new client for use by another goroutine.
func (c *client) fork() *client {
	id := c.rng.Uint64()
	return &client{
		cluster:    c.cluster,
		model:      c.model,
		ctx:        c.ctx,
		background: c.background,
		rng:        rand.New(rand.NewPCG(id, 0)),
		id:         id,
	}
}

// start launches the schedule's clients. They run until c.ctx is done.
func (c *client) start() {
	for range numWriters {
		writer := c.fork()
		c.background.Go(func() { writer.repeat(500*ms, writer.writeRandom) })
	}
	reader := c.fork()
	c.background.Go(func() { reader.repeat(200*ms, reader.readInBackground) })
	follower := c.fork()
	c.background.Go(follower.followChanges)
}

func (c *client) repeat(maxDelay time.Duration, f func()) {
	for clock.Sleep(c.ctx, time.Duration(c.rng.Int64N(int64(maxDelay)))) {
		f()
	}
}

func (c *client) oneIn(n int) bool { return c.rng.IntN(n) == 0 }

func (c *client) key(prefix string) string { return fmt.Sprint(prefix, c.rng.IntN(6)) }

// ttl returns a random TTL one time in three, and 0 otherwise.
func (c *client) ttl() time.Duration {
	if !c.oneIn(3) {
		return 0
	}
	return time.Second + time.Duration(c.rng.Int64N(int64(3*time.Second)))
}

// value returns a value that starts with tag. Some values are padded to exceed the MTU.
func (c *client) value(tag uint64) []byte {
	padding := 0
	if c.oneIn(8) {
		padding = 2 * mtu
		if tag%8 == 0 {
			padding = 33 << 10 // goes to one of the log's segments
		}
	}
	return taggedValue(tag, padding)
}

// anyNode returns a random running node, or nil if there is none. If preferLeader is set, it picks
// a node that considers itself the leader whenever possible.
func (c *client) anyNode(preferLeader bool) (host int, n *engine.Node) {
	for _, i := range c.rng.Perm(len(c.cluster.hosts)) {
		candidate := c.cluster.node(i)
		if candidate == nil {
			continue
		}
		host = i
		n = candidate
		if !preferLeader || n.Group.Check(consensus.Leading) == nil {
			break
		}
	}
	return host, n
}

// writeRandom sends a new write. Sometimes it also resends an old one, to simulate a delayed
// duplicate from a balancer.
func (c *client) writeRandom() {
	id := c.nextDedupID()
	if len(c.pastWrites) > 0 && c.oneIn(20) {
		// Simulate a client reusing an id by mistake. It must not get the other write's result.
		id = c.pastWrites[c.rng.IntN(len(c.pastWrites))].id
	}

	kinds := []func(*write, engine.DedupID) preparedWrite{c.put, c.put, c.deletion, c.transaction, c.update, c.update}
	pw := kinds[c.rng.IntN(len(kinds))](&write{start: time.Now()}, id)
	err := c.send(pw)
	if id.Sequence == 0 && len(id.Key) == 0 {
		return
	}

	for retries := 0; err != nil && retries < maxRetries && clock.Sleep(c.ctx, 100*ms); retries++ {
		if errors.Is(err, engine.ErrSessionUnknown) {
			c.session = engine.SessionID{}
			break
		}
		err = c.send(pw)
	}

	c.pastWrites = append(c.pastWrites, pw)
	if c.oneIn(3) {
		_ = c.send(c.pastWrites[c.rng.IntN(len(c.pastWrites))])
	}
}

// send sends a write to a random node. If the write succeeds, it immediately starts a read on a
// random node.
func (c *client) send(pw preparedWrite) error {
	host, n := c.anyNode(pw.id.Sequence != 0)
	if n == nil {
		return errKilled
	}

	_, err := c.model.call(pw.write, host, func() (engine.Result, error) { return pw.send(n) })
	if err == nil {
		c.readInBackground()
	}
	return err
}

// nextDedupID returns a random kind of deduplication id: none, an idempotency key, a series key, a
// sequence number, or both a key and a sequence number.
func (c *client) nextDedupID() (id engine.DedupID) {
	c.writeNumber++
	switch c.rng.IntN(6) {
	case 0: // other clients use the same key in different scopes
		id.Key = fmt.Append(nil, c.writeNumber)
		id.Scope = fmt.Append(nil, c.id)
	case 1:
		id.Key = fmt.Appendf(nil, "%s%d:%d", kv.SeriesPrefix, c.id, c.writeNumber)
	}

	if c.oneIn(3) && c.ensureSession() {
		c.sequence++
		if c.oneIn(8) { // reuse the previous write's slot
			c.sequence += kv.Slots - 1
		}
		id.Session = c.session
		id.Sequence = c.sequence
	}
	return id
}

// ensureSession opens a session if the client doesn't have one, and occasionally renews or closes
// an existing one. It reports whether the client has a session id.
func (c *client) ensureSession() bool {
	_, n := c.anyNode(true)
	switch {
	case n == nil:
	case c.session == engine.SessionID{}:
		opened, _ := n.OpenSession(c.ctx) // the id is zero on error
		c.session = opened.ID
	case c.oneIn(8):
		_ = n.RenewSession(c.ctx, c.session, c.sequence)
	case c.oneIn(20):
		_ = n.CloseSession(c.ctx, c.session)
	}
	return c.session != engine.SessionID{}
}

// prepare builds a write that has no callback. Some of these writes are sent in a batch, as if they
// came from a balancer.
func (c *client) prepare(w *write, req engine.Write) preparedWrite {
	batched := c.oneIn(4)
	return preparedWrite{w, req.DedupID, func(n *engine.Node) (engine.Result, error) {
		if b := n.NewBatch(); batched && n.Group.Check(consensus.Leading) == nil && b.Add(req) == nil {
			outcome := b.Do(c.ctx)[0]
			return outcome.Result, outcome.Err
		}
		return n.Do(c.ctx, req)
	}}
}

func always(keyspace) bool { return true }

func (c *client) put(w *write, id engine.DedupID) preparedWrite {
	key := c.key(textPrefix)
	ttl := c.ttl()
	if c.oneIn(3) {
		key = c.key(leasePrefix)
		ttl += time.Second
	}

	in := &intent{write: w, cond: always}
	req := engine.Write{Key: []byte(key), Value: c.value(c.model.register(in)), TTL: ttl, DedupID: id}
	in.changes = []kv.Change{{Kind: kv.ChangePut, Key: req.Key, Value: req.Value, TTL: uint64(req.TTL)}}

	seen := c.model.latest()[key].rev
	switch c.rng.IntN(8) {
	case 0:
		req.Cond = engine.IfAbsent()
		in.cond = func(k keyspace) bool { return k[key].rev == 0 }
	case 1:
		req.Cond = engine.IfExists()
		in.cond = func(k keyspace) bool { return k[key].rev != 0 }
	case 2:
		req.Cond = engine.IfMatch(engine.ETag(seen))
		in.cond = func(k keyspace) bool { return k[key].rev == seen && seen != 0 }
	case 3:
		req.Cond = engine.IfNoneMatch(engine.ETag(seen))
		in.cond = func(k keyspace) bool { return k[key].rev != seen || seen == 0 }
	}
	return c.prepare(w, req)
}

func (c *client) deletion(w *write, id engine.DedupID) preparedWrite {
	key := c.key(textPrefix)
	in := &intent{write: w, cond: always, changes: []kv.Change{{Kind: kv.ChangeDelete, Key: []byte(key)}}}
	tag := engine.ETag(c.model.register(in))
	req := engine.Write{Key: []byte(key), Delete: true, Cond: engine.IfNoneMatch(tag), DedupID: id}
	if seen := c.model.latest()[key].rev; seen != 0 && c.oneIn(2) {
		req.Cond = engine.IfMatch(tag, engine.ETag(seen))
		in.cond = func(k keyspace) bool { return k[key].rev == seen }
	}
	return c.prepare(w, req)
}

// addChanges registers a transaction's intent and fills it with random changes.
func (c *client) addChanges(in *intent) {
	tag := c.model.register(in)
	add := func(kind kv.ChangeKind, key string, change kv.Change) {
		change.Kind = kind
		change.Key = []byte(key)
		in.changes = append(in.changes, change)
	}

	add(kv.ChangePut, c.key(receiptPrefix), kv.Change{Value: c.value(tag)})
	for range 1 + c.rng.IntN(3) {
		switch c.rng.IntN(12) {
		case 0, 1:
			add(kv.ChangeDelete, c.key(textPrefix), kv.Change{})
		case 2:
			add(kv.ChangeDeletePrefix, []string{textPrefix, burstPrefix + "1"}[c.rng.IntN(2)], kv.Change{})
		case 3, 4:
			add(kv.ChangeTouch, c.key([]string{textPrefix, numberPrefix}[c.rng.IntN(2)]), kv.Change{TTL: uint64(c.ttl())})
		case 5: // fails if the key holds text, which must roll back the earlier changes
			add(kv.ChangeAdd, c.key(textPrefix), kv.Change{Delta: 1})
		case 6, 7:
			add(kv.ChangeAdd, c.key(numberPrefix), kv.Change{Delta: c.rng.Int64N(20) - 10})
		default:
			add(kv.ChangePut, c.key(textPrefix), kv.Change{Value: c.value(tag), TTL: uint64(c.ttl())})
		}
	}
}

// transaction returns a transaction that is conditional on a key or prefix being unchanged.
func (c *client) transaction(w *write, id engine.DedupID) preparedWrite {
	checked := kv.Range{Key: c.key(textPrefix)}
	if c.oneIn(2) {
		checked = kv.Range{Key: textPrefix, IsPrefix: true}
	}

	summarize := func(k keyspace) (s kv.Summary) {
		for _, key := range k.sorted(checked.Key) { // also works for one key, since no text key is a prefix of another
			s.Count++
			s.Rev = max(s.Rev, k[key].rev)
		}
		return s
	}

	seen := summarize(c.model.latest())
	in := &intent{write: w, cond: func(k keyspace) bool { return summarize(k) == seen }}
	c.addChanges(in)
	tx := &kv.Txn{Checks: []kv.Check{{Range: checked, Summary: seen}}, Changes: in.changes}
	return c.prepare(w, engine.Write{Txn: tx, DedupID: id})
}

// update returns an optimistic transaction that reads, sleeps and then writes. Half of the time, it
// slips in another write after the read.
func (c *client) update(w *write, id engine.DedupID) preparedWrite {
	identity := fmt.Append(nil, c.id, "/", c.writeNumber)
	q := c.query()
	interrupt := c.oneIn(2)

	return preparedWrite{w, id, func(n *engine.Node) (engine.Result, error) {
		return n.Update(c.ctx, id, identity, func(tx *txn.Tx) error {
			seen := q.inTx(tx)
			time.Sleep(time.Duration(c.rng.Int64N(int64(50 * ms))))
			if interrupt {
				interrupt = false
				other := []func(*write, engine.DedupID) preparedWrite{c.put, c.deletion}[c.rng.IntN(2)]
				_ = c.send(other(&write{start: time.Now()}, engine.DedupID{}))
			}

			in := &intent{write: w, cond: func(k keyspace) bool { return q.inModel(k) == seen }}
			c.addChanges(in)
			for _, change := range in.changes {
				tx.Change(change)
			}
			tx.Response = in.changes[0].Value
			return nil
		})
	}}
}

// burst sends many writes to one node in quick succession so that entries queue up.
func (c *client) burst(host int, n *engine.Node) {
	maxDelay := []time.Duration{1, ms, 10 * ms}[c.rng.IntN(3)]
	for i := range 20 + c.rng.IntN(60) {
		in := &intent{write: &write{start: time.Now()}, cond: always}
		req := engine.Write{Key: fmt.Append(nil, burstPrefix, i), Value: taggedValue(c.model.register(in), 0)}
		in.changes = []kv.Change{{Kind: kv.ChangePut, Key: req.Key, Value: req.Value}}
		pw := c.prepare(in.write, req)
		c.background.Go(func() { _, _ = c.model.call(pw.write, host, func() (engine.Result, error) { return pw.send(n) }) })
		time.Sleep(time.Duration(c.rng.Int64N(int64(maxDelay))))
	}
}

// A query reads a single key or scans the text keys in either direction.
type query struct {
	key      string // empty for a scan
	limit    int
	backward bool
}

func (c *client) query() query {
	if c.oneIn(2) {
		return query{key: c.key(textPrefix)}
	}
	return query{limit: 1 + c.rng.IntN(6), backward: c.oneIn(2)}
}

// formatPair formats a key and value. The value is truncated, since its prefix is enough to
// identify it.
func formatPair(key, value string) string { return fmt.Sprintf("%s=%.16s ", key, value) }

func (q query) inTx(tx *txn.Tx) string {
	if q.key != "" {
		value, _ := tx.Get(q.key)
		return formatPair(q.key, value)
	}

	scan := tx.Scan
	if q.backward {
		scan = tx.ScanBackward
	}
	var pairs []string
	for key, value := range scan(textPrefix, "") {
		pairs = append(pairs, formatPair(key, value))
		if len(pairs) == q.limit {
			break
		}
	}
	return strings.Join(pairs, "")
}

func (q query) inModel(k keyspace) string {
	if q.key != "" {
		return formatPair(q.key, k[q.key].value)
	}

	sorted := k.sorted(textPrefix)
	if q.backward {
		slices.Reverse(sorted)
	}
	var pairs []string
	for _, key := range sorted[:min(len(sorted), q.limit)] {
		pairs = append(pairs, formatPair(key, k[key].value))
	}
	return strings.Join(pairs, "")
}

// readInBackground starts a read on a random node. It doesn't wait for the result, so that an
// unresponsive node cannot hold up reads on the others.
func (c *client) readInBackground() {
	host, n := c.anyNode(false)
	if n == nil {
		return
	}

	opts := linearizable
	minIndex := c.model.committed(0)
	switch c.rng.IntN(8) {
	case 0:
		opts = engine.ReadOptions{Level: engine.Eventual, MinIndex: minIndex}
	case 1:
		opts = engine.ReadOptions{Level: engine.Eventual, MaxStaleness: 1 + time.Duration(c.rng.Int64N(int64(time.Second)))}
		minIndex = c.model.committed(opts.MaxStaleness)
	case 2:
		opts.Level = engine.Lease
	}

	reads := []func(*engine.Node, engine.ReadOptions, query) (string, uint64, error){c.get, c.view}
	if opts == linearizable {
		reads = append(reads, c.readOnlyUpdate)
	}
	read := reads[c.rng.IntN(len(reads))]
	q := c.query()

	c.background.Go(func() {
		start := time.Now()
		roundTrip := c.cluster.currentRoundTrip()
		got, index, err := read(n, opts, q)
		if err != nil {
			return
		}

		what := fmt.Sprintf("a read on %s with %+v", nodeName(host), opts)
		c.model.checkRead(what, minIndex, index, got, q.inModel)
		// Schedules always have multiple voters, so confirming a read takes at least one round
		// trip.
		if took := time.Since(start); opts.Level != engine.Eventual && took < min(roundTrip, c.cluster.currentRoundTrip()) {
			c.model.withLock(func() {
				c.model.invariants.violated(confirmedRead, "%s took %v, less than the round-trip time of %v", what, took, roundTrip)
			})
		}
	})
}

func (c *client) get(n *engine.Node, opts engine.ReadOptions, q query) (got string, index uint64, err error) {
	if q.backward {
		return c.view(n, opts, q)
	}
	if q.key != "" {
		v, err := n.Get(c.ctx, []byte(q.key), opts)
		return formatPair(q.key, string(v.Value)), v.Index, err
	}

	reader, err := n.Reader(c.ctx, opts)
	if err != nil {
		return "", 0, err
	}
	page := reader.Scan(engine.Range{Prefix: []byte(textPrefix), Limit: q.limit})
	for _, it := range page.Items {
		got += formatPair(it.Key, string(it.Value))
	}
	return got, page.Index, nil
}

func (c *client) view(n *engine.Node, opts engine.ReadOptions, q query) (got string, index uint64, err error) {
	_, err = n.View(c.ctx, opts, func(tx *txn.Tx) error {
		got = q.inTx(tx)
		index = tx.Index()
		return nil
	})
	return got, index, err
}

var errDeclined = errors.New("the callback declined to write")

// readOnlyUpdate runs an Update that doesn't write anything. Its reads must be linearizable even if
// the callback returns an error.
func (c *client) readOnlyUpdate(n *engine.Node, _ engine.ReadOptions, q query) (got string, index uint64, err error) {
	_, err = n.Update(c.ctx, engine.DedupID{}, nil, func(tx *txn.Tx) error {
		got = q.inTx(tx)
		index = tx.Index()
		if index%2 == 0 {
			return errDeclined
		}
		return nil
	})
	if errors.Is(err, errDeclined) {
		err = nil
	}
	return got, index, err
}

// followChanges mirrors the text keys the way a watching client would, fetching each page of
// changes from a random node.
func (c *client) followChanges() {
	texts := query{limit: engine.MaxReadKeys}
	mirror := make(keyspace)
	var position kv.Position

	c.repeat(time.Second, func() {
		host, n := c.anyNode(false)
		if n == nil {
			return
		}
		reader, err := n.Reader(c.ctx, eventual)
		if err != nil {
			return
		}

		page, err := reader.Changes(engine.Range{Prefix: []byte(textPrefix), Limit: 3}, position)
		if errors.Is(err, kv.ErrTooOld) {
			clear(mirror)
			position = kv.Position{}
		}
		if err != nil {
			return
		}

		position = page.Since
		for _, it := range page.Items {
			mirror[it.Key] = item{value: string(it.Value), rev: uint64(it.ETag)}
		}
		maps.DeleteFunc(mirror, func(_ string, it item) bool { return it.rev == 0 })
		if !page.More {
			what := "a read of changes on " + nodeName(host)
			c.model.checkRead(what, 0, page.Index, texts.inModel(mirror), texts.inModel)
		}
	})
}
