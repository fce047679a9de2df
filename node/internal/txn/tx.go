// Package txn turns what a function reads and writes into a transaction for the state machine, and
// enforces the limits of transactions.
package txn

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"time"
	"unsafe"

	"github.com/dengine/dengine/node/internal/input"
	"github.com/dengine/dengine/node/internal/kv"
)

// maxTxnKeyBytes limits the keys and ranges of one transaction.
const maxTxnKeyBytes = 1 << 20

// ErrReadOnly is the error of a write in a Tx that only reads.
var ErrReadOnly = errors.New("cannot write in a View, a Watch or a GET handler")

// Tx is one run of a transaction's function. It reads one state, and collects the ranges that were
// read and the writes. Package node documents the methods. Only one goroutine may use a Tx.
type Tx struct {
	// Response is stored under the deduplication id of an Update.
	Response []byte

	state   kv.Items
	cluster string // the id of the state's cluster
	reads   []kv.Range
	isRead  map[string]bool // the single keys in reads
	changes []kv.Change
	draft   *kv.Draft // state with the first changes; nil until a read follows a write
	drafted int       // number of changes that the draft has

	onCommit []func()

	isReadOnly bool
	wasBehind  bool
	size       size
	err        error // the first invalid call: nothing is written then
}

// New returns a Tx whose values may have maxValueBytes in total.
func New(state kv.Items, cluster string, maxValueBytes int) *Tx {
	return &Tx{state: state, cluster: cluster, size: size{maxValueBytes: maxValueBytes}}
}

// NewReadOnly returns a Tx for which each write is an error.
func NewReadOnly(state kv.Items, cluster string) *Tx {
	return &Tx{state: state, cluster: cluster, isReadOnly: true}
}

// Err returns the error of the first invalid write.
func (tx *Tx) Err() error { return tx.err }

// Changes returns the writes.
func (tx *Tx) Changes() []kv.Change { return tx.changes }

// Index returns the log index of the state that is read.
func (tx *Tx) Index() uint64 { return tx.state.Index() }

// Get returns the value of a key.
func (tx *Tx) Get(key string) (string, bool) {
	if !tx.isRead[key] {
		if tx.isRead == nil {
			tx.isRead = make(map[string]bool)
		}
		tx.isRead[key] = true
		tx.reads = append(tx.reads, kv.Range{Key: key})
	}
	it, found := tx.current().Get([]byte(key))
	return valueString(it), found
}

// valueString returns a value without a copy. The state machine never changes its bytes.
func valueString(it kv.Item) string { return unsafe.String(unsafe.SliceData(it.Value), len(it.Value)) }

// Scan returns the keys with a prefix from start on, as they are when the loop begins.
func (tx *Tx) Scan(prefix, start string) iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		i := len(tx.reads)
		tx.reads = append(tx.reads, kv.Range{Key: prefix, IsPrefix: true, Start: start})
		for key, it := range tx.current().All(prefix, start) {
			if !yield(key, valueString(it)) {
				tx.reads[i].Last = key // later keys were not read, so their changes do not conflict
				return
			}
		}
	}
}

// ScanBackward returns the keys with a prefix that are less than before, the greatest first. A range
// includes its last key, so the key before counts as read too.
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

// ChangesSince calls visit for the keys with a prefix that were written or removed after a position,
// and returns the next position. It ignores the writes of the transaction.
func (tx *Tx) ChangesSince(prefix, since string, visit func(key, value string, isDeleted bool)) (string, error) {
	tx.reads = append(tx.reads, kv.Range{Key: prefix, IsPrefix: true})
	position, err := kv.ParsePosition(since, tx.cluster, prefix)
	if err != nil {
		return "", err
	}
	next, err := tx.state.Changes(prefix, position, func(key string, it kv.Item) {
		visit(key, valueString(it), it.Rev == 0)
	})
	if err != nil {
		tx.wasBehind = tx.wasBehind || errors.Is(err, kv.ErrAhead)
		return "", err
	}
	return next.Text(tx.cluster, prefix), nil
}

// WasBehind reports whether ChangesSince has failed because its position was newer than the state.
func (tx *Tx) WasBehind() bool { return tx.wasBehind }

// current returns the state with the writes of the transaction.
func (tx *Tx) current() kv.Items {
	if len(tx.changes) == 0 {
		return tx.state
	}
	if tx.draft == nil {
		tx.draft = tx.state.Draft()
	}
	for ; tx.drafted < len(tx.changes); tx.drafted++ {
		tx.draft.Change(&tx.changes[tx.drafted])
	}
	return tx.draft.Items()
}

// Change adds a write.
func (tx *Tx) Change(c kv.Change) {
	if tx.isReadOnly {
		tx.err = ErrReadOnly
	}
	if tx.err == nil {
		tx.err = tx.size.addChange(&c)
	}
	if tx.err == nil {
		tx.changes = append(tx.changes, c)
	}
}

// ChangeWithTTL adds a write that gives its key a TTL.
func (tx *Tx) ChangeWithTTL(c kv.Change, ttl time.Duration) {
	tx.err = cmp.Or(tx.err, CheckTTL(ttl))
	c.TTL = uint64(ttl)
	tx.Change(c)
}

// OnCommit adds a function that the caller of Update runs after the commit. In a Tx that only reads,
// that is an invalid write.
func (tx *Tx) OnCommit(f func()) {
	if tx.isReadOnly {
		tx.err = ErrReadOnly
	}
	tx.onCommit = append(tx.onCommit, f)
}

// OnCommitFunctions returns the functions of OnCommit, in their order.
func (tx *Tx) OnCommitFunctions() []func() { return tx.onCommit }

// CheckTTL returns an error unless a key can have this TTL.
func CheckTTL(ttl time.Duration) error {
	if ttl < time.Second || ttl > kv.MaxTTL {
		return fmt.Errorf("ttl: %w: %v: want a duration from 1s to 8760h", input.ErrBadInput, ttl)
	}
	return nil
}

// Discard drops the writes and the functions of OnCommit. The reads still count.
func (tx *Tx) Discard() {
	tx.onCommit = nil
	tx.changes = nil
	tx.draft = nil
	tx.drafted = 0
}

// Checks returns the ranges that were read, with their summaries.
func (tx *Tx) Checks() []kv.Check {
	checks := make([]kv.Check, len(tx.reads))
	for i, r := range tx.reads {
		checks[i] = kv.Check{Range: r, Summary: tx.state.Summarize(r)}
	}
	return checks
}

// size counts the parts of a transaction, and enforces their limits.
type size struct {
	maxValueBytes        int
	changes              int
	keyBytes, valueBytes int
}

func (s *size) addChange(c *kv.Change) error {
	s.changes++
	s.keyBytes += len(c.Key)
	s.valueBytes += len(c.Value)
	switch {
	case s.changes > kv.MaxTxnKeys:
		return ErrTooManyKeys
	case s.valueBytes > s.maxValueBytes:
		return fmt.Errorf("transaction: %w: its values exceed %d bytes; split the transaction or raise max-value-bytes",
			input.ErrTooLarge, s.maxValueBytes)
	case c.Kind == kv.ChangeDeletePrefix && len(c.Key) == 0: // all keys
		return nil
	}
	return cmp.Or(input.CheckKey(c.Key), s.checkKeyBytes())
}

// ErrTooManyKeys is the error for a transaction that exceeds kv.MaxTxnKeys.
var ErrTooManyKeys = fmt.Errorf("transaction: %w: it writes more than %d keys, counting those under deleted prefixes; "+
	"use smaller transactions, and for a large prefix, list its keys and delete them in pages",
	input.ErrTooLarge, kv.MaxTxnKeys)

func (s *size) checkKeyBytes() error {
	if s.keyBytes > maxTxnKeyBytes {
		return fmt.Errorf("transaction: %w: its keys exceed %d bytes; use fewer keys per transaction",
			input.ErrTooLarge, maxTxnKeyBytes)
	}
	return nil
}

// Check returns an error if a transaction exceeds a limit.
func Check(t *kv.Txn, maxValueBytes int) error {
	if len(t.Checks) > kv.MaxTxnKeys {
		return fmt.Errorf("transaction: %w: it reads more than %d keys or ranges; read fewer per transaction",
			input.ErrTooLarge, kv.MaxTxnKeys)
	}
	s := size{maxValueBytes: maxValueBytes}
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
