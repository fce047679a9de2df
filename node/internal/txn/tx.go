// Package txn records a function's reads and writes as a transaction for the state machine, and
// enforces the limits on transaction size.
package txn

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"time"
	"unsafe"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/validate"
)

// maxTxnKeyBytes limits the total size of the keys and range bounds in a transaction.
const maxTxnKeyBytes = 1 << 20

// ErrReadOnly is returned for an attempt to write in a read-only Tx.
var ErrReadOnly = errors.New("cannot write in a View, a Watch or a GET handler")

// A Tx represents a single run of a transaction's function. It reads from a fixed state, recording
// the ranges it reads and buffering its writes. See package node for full documentation of the
// methods. A Tx is not safe for concurrent use.
type Tx struct {
	// Response is stored under the Update's deduplication ID.
	Response []byte

	state   kv.Items
	cluster string // cluster ID

	reads    []kv.Range
	readKeys map[string]bool // the individual keys in reads, to avoid duplicates

	changes  []kv.Change
	draft    *kv.Draft // state plus buffered changes; created by the first read after a write
	draftLen int       // number of changes applied to draft so far

	onCommit []func()

	readOnly bool
	behind   bool
	size     sizeLimiter
	err      error // from the first invalid call; prevents the commit
}

// New returns a Tx that can write up to maxValueBytes of values in total.
func New(state kv.Items, cluster string, maxValueBytes int) *Tx {
	return &Tx{state: state, cluster: cluster, size: sizeLimiter{maxValueBytes: maxValueBytes}}
}

// NewReadOnly returns a Tx that rejects all writes.
func NewReadOnly(state kv.Items, cluster string) *Tx {
	return &Tx{state: state, cluster: cluster, readOnly: true}
}

// Err returns the error from the first invalid write, if any.
func (tx *Tx) Err() error { return tx.err }

// Changes returns the buffered writes.
func (tx *Tx) Changes() []kv.Change { return tx.changes }

// Index returns the log index of the state that tx reads from.
func (tx *Tx) Index() uint64 { return tx.state.Index() }

// Get returns the value of key and whether it exists.
func (tx *Tx) Get(key string) (string, bool) {
	if !tx.readKeys[key] {
		if tx.readKeys == nil {
			tx.readKeys = make(map[string]bool)
		}
		tx.readKeys[key] = true
		tx.reads = append(tx.reads, kv.Range{Key: key})
	}

	it, found := tx.current().Get([]byte(key))
	return valueString(it), found
}

// valueString returns the item's value without copying it. This is safe because the state machine
// never modifies values.
func valueString(it kv.Item) string { return unsafe.String(unsafe.SliceData(it.Value), len(it.Value)) }

// Scan iterates over the keys under prefix, beginning at start. It does not see writes made during
// the iteration.
func (tx *Tx) Scan(prefix, start string) iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		i := len(tx.reads)
		tx.reads = append(tx.reads, kv.Range{Key: prefix, IsPrefix: true, Start: start})
		for key, it := range tx.current().All(prefix, start) {
			if !yield(key, valueString(it)) {
				tx.reads[i].Last = key // later keys were not read, so changes to them are not conflicts
				return
			}
		}
	}
}

// ScanBackward iterates over the keys under prefix in descending order, with before as an exclusive
// upper bound. The bound itself still counts as read, because a kv.Range is inclusive.
func (tx *Tx) ScanBackward(prefix, before string) iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		i := len(tx.reads)
		tx.reads = append(tx.reads, kv.Range{Key: prefix, IsPrefix: true, Last: before})
		for key, it := range tx.current().Backward(prefix, before) {
			if !yield(key, valueString(it)) {
				tx.reads[i].Start = key // smaller keys were not read
				return
			}
		}
	}
}

// ChangesSince calls visit for each key under prefix that has been written or removed since the
// given position, and returns the new position. It does not see the transaction's own writes.
func (tx *Tx) ChangesSince(prefix, since string, visit func(key, value string, deleted bool)) (string, error) {
	tx.reads = append(tx.reads, kv.Range{Key: prefix, IsPrefix: true})
	position, err := kv.ParsePosition(since, tx.cluster, prefix)
	if err != nil {
		return "", err
	}

	next, err := tx.state.Changes(prefix, position, func(key string, it kv.Item) {
		visit(key, valueString(it), it.Rev == 0)
	})
	if err != nil {
		tx.behind = tx.behind || errors.Is(err, kv.ErrAhead)
		return "", err
	}
	return next.Text(tx.cluster, prefix), nil
}

// WasBehind reports whether a call to ChangesSince failed because its position was newer than the
// state.
func (tx *Tx) WasBehind() bool { return tx.behind }

// current returns the state with the transaction's writes applied.
func (tx *Tx) current() kv.Items {
	if len(tx.changes) == 0 {
		return tx.state
	}

	if tx.draft == nil {
		tx.draft = tx.state.Draft()
	}
	for ; tx.draftLen < len(tx.changes); tx.draftLen++ {
		tx.draft.Change(&tx.changes[tx.draftLen])
	}
	return tx.draft.Items()
}

// Change buffers a write. If the write is invalid, the error is reported by Err.
func (tx *Tx) Change(c kv.Change) {
	if tx.readOnly {
		tx.err = ErrReadOnly
	}
	if tx.err != nil {
		return
	}

	if err := tx.size.addChange(&c); err != nil {
		tx.err = err
		return
	}
	tx.changes = append(tx.changes, c)
}

// ChangeWithTTL is like Change but also sets the key's TTL.
func (tx *Tx) ChangeWithTTL(c kv.Change, ttl time.Duration) {
	tx.err = cmp.Or(tx.err, CheckTTL(ttl))
	c.TTL = uint64(ttl)
	tx.Change(c)
}

// OnCommit registers a function for Update's caller to run after the commit. Like a write, it is an
// error in a read-only Tx.
func (tx *Tx) OnCommit(f func()) {
	if tx.readOnly {
		tx.err = ErrReadOnly
	}
	tx.onCommit = append(tx.onCommit, f)
}

// CommitHooks returns the functions registered with OnCommit, in order.
func (tx *Tx) CommitHooks() []func() { return tx.onCommit }

// CheckTTL returns an error if ttl is out of range.
func CheckTTL(ttl time.Duration) error {
	if ttl < time.Second || ttl > kv.MaxTTL {
		return fmt.Errorf("ttl: %w: %v: want a duration from 1s to 8760h", validate.ErrBadInput, ttl)
	}
	return nil
}

// Discard drops the buffered writes and commit hooks, but keeps the record of what was read.
func (tx *Tx) Discard() {
	tx.onCommit = nil
	tx.changes = nil
	tx.draft = nil
	tx.draftLen = 0
}

// Checks returns a check for each range that was read.
func (tx *Tx) Checks() []kv.Check {
	checks := make([]kv.Check, len(tx.reads))
	for i, r := range tx.reads {
		checks[i] = kv.Check{Range: r, Summary: tx.state.Summarize(r)}
	}
	return checks
}

// A sizeLimiter tracks the size of a transaction and enforces the limits on it.
type sizeLimiter struct {
	maxValueBytes        int
	changes              int
	keyBytes, valueBytes int
}

func (s *sizeLimiter) addChange(c *kv.Change) error {
	s.changes++
	s.keyBytes += len(c.Key)
	s.valueBytes += len(c.Value)

	switch {
	case s.changes > kv.MaxTxnKeys:
		return ErrTooManyKeys
	case s.valueBytes > s.maxValueBytes:
		return fmt.Errorf("transaction: %w: its values exceed %d bytes; split the transaction or raise max-value-bytes",
			validate.ErrTooLarge, s.maxValueBytes)
	case c.Kind == kv.ChangeDeletePrefix && len(c.Key) == 0: // an empty prefix is allowed, and deletes every key
		return nil
	}
	return cmp.Or(validate.Key(c.Key), s.checkKeyBytes())
}

// ErrTooManyKeys is returned when a transaction writes more than kv.MaxTxnKeys keys.
var ErrTooManyKeys = fmt.Errorf("transaction: %w: it writes more than %d keys, counting those under deleted prefixes; "+
	"use smaller transactions, and for a large prefix, list its keys and delete them in pages",
	validate.ErrTooLarge, kv.MaxTxnKeys)

func (s *sizeLimiter) checkKeyBytes() error {
	if s.keyBytes > maxTxnKeyBytes {
		return fmt.Errorf("transaction: %w: its keys exceed %d bytes; use fewer keys per transaction",
			validate.ErrTooLarge, maxTxnKeyBytes)
	}
	return nil
}

// Check returns an error if t exceeds any of the limits.
func Check(t *kv.Txn, maxValueBytes int) error {
	if len(t.Checks) > kv.MaxTxnKeys {
		return fmt.Errorf("transaction: %w: it reads more than %d keys or ranges; read fewer per transaction",
			validate.ErrTooLarge, kv.MaxTxnKeys)
	}

	s := sizeLimiter{maxValueBytes: maxValueBytes}
	for _, c := range t.Checks {
		s.keyBytes += len(c.Range.Key) + len(c.Range.Start) + len(c.Range.Last)
	}
	for i := range t.Changes {
		if err := s.addChange(&t.Changes[i]); err != nil {
			return err
		}
	}
	return s.checkKeyBytes()
}
