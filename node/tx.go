package node

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
	"go.uber.org/zap"
)

// An error of a transaction is that of its function, or wraps ErrNotApplied or ErrUnknown.
var (
	// ErrNotYet makes Update and View wait if their function returns it. The function runs again
	// when something that it has read changes, for example when a job arrives.
	ErrNotYet = engine.ErrNotYet
	// ErrNotApplied means that nothing was written. The message gives the cause.
	ErrNotApplied = consensus.ErrNotApplied
	// ErrUnknown means that the writes may still happen: the context has ended during the commit, or
	// this node has stopped or lost its cluster.
	ErrUnknown = consensus.ErrUnknown
	// ErrInvalid comes with ErrNotApplied if a retry cannot help: the transaction exceeds a limit,
	// has a bad key or TTL, writes in a View, or adds to a value that is no number.
	ErrInvalid = errors.New("the transaction is invalid")
	// ErrQuotaExceeded comes with ErrNotApplied if the data would exceed max-data-bytes.
	ErrQuotaExceeded = engine.ErrQuotaExceeded
)

// NotBefore returns ErrNotYet with an alarm: the function also runs again at t, by this node's clock.
func NotBefore(t time.Time) error { return engine.NotBefore{Time: t} }

// Update runs f and commits its writes together and once, on any node, also if the leader changes.
// If f returns an error, nothing is written. If others have changed what f has read, f runs again,
// so it must change nothing but tx. All transactions are strictly serializable.
//
// Update waits until the node has found its cluster. Afterwards, it gives up after 10 s without a
// leader, or after 10 s of conflicts.
func (n *Node) Update(ctx context.Context, f func(*Tx) error) error {
	if err := n.engine.AwaitStart(ctx); err != nil {
		return markInvalid(err)
	}
	var onCommit []func() // of the last run
	result, err := n.engine.Update(ctx, engine.DedupID{}, nil, func(tx *txn.Tx) error {
		err := f(&Tx{tx})
		onCommit = tx.OnCommitFunctions()
		return err
	})
	switch {
	case err == nil:
		n.server.Tasks.RunOnCommit(onCommit)
	case errors.Is(err, engine.ErrContended):
		n.engine.Log().Warn("Update failed after too many conflicts",
			zap.Int("conflicts", result.Conflicts.Count), zap.String("conflict", result.Conflicts.Prefix()))
	}
	return markInvalid(err)
}

// View runs f on one state that has all writes that were acknowledged before. It waits as Update
// does.
func (n *Node) View(ctx context.Context, f func(*Tx) error) error {
	if err := n.engine.AwaitStart(ctx); err != nil {
		return markInvalid(err)
	}
	return markInvalid(n.engine.Watch(ctx, true, wrap(f)))
}

// ViewLocal runs f on this node's state, which may be old. It needs no other node, but fails until
// the node has caught up once after its start, and while it is out of service. It does not
// wait after ErrNotYet.
func (n *Node) ViewLocal(f func(*Tx) error) error { return markInvalid(n.engine.ViewLocal(wrap(f))) }

// Watch runs f as View does, and again whenever something that f has read changes. f sees the newest
// state, and not each one in between. Watch returns when ctx ends, when the node stops or is out of
// service (it was removed, or its cluster was replaced), or when f returns another error than
// ErrNotYet.
func (n *Node) Watch(ctx context.Context, f func(*Tx) error) error {
	return markInvalid(n.engine.Watch(ctx, false, wrap(f)))
}

// invalidCauses has the errors that ErrInvalid stands for. A program cannot make them.
var invalidCauses = []error{engine.ErrBadInput, engine.ErrTooLarge, engine.ErrNotANumber, txn.ErrReadOnly}

// markInvalid adds ErrInvalid to an error if a retry cannot help.
func markInvalid(err error) error {
	isInvalid := slices.ContainsFunc(invalidCauses, func(cause error) bool { return errors.Is(err, cause) })
	if isInvalid && !errors.Is(err, ErrInvalid) {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return err
}

func wrap(f func(*Tx) error) func(*txn.Tx) error {
	return func(tx *txn.Tx) error { return f(&Tx{tx}) }
}

// Tx is one run of a transaction. It reads one state, and sees its own writes. One goroutine at a
// time may use it, until the function of the transaction returns.
//
// A key has 1 to 4,096 bytes. An Update may read 10,000 keys or ranges, and write 10,000 keys. Its
// keys may have 1 MiB in total, and its values max-value-bytes. If a write exceeds a limit, or is
// made in a View, the transaction fails with ErrInvalid.
type Tx struct{ tx *txn.Tx }

// Get returns the value of a key.
func (tx *Tx) Get(key string) (value string, found bool) { return tx.tx.Get(key) }

// Scan returns the keys that begin with prefix and are not less than start, with their values, in
// byte order. Only the part before a break counts as read. The loop may write.
func (tx *Tx) Scan(prefix, start string) iter.Seq2[string, string] { return tx.tx.Scan(prefix, start) }

// ScanBackward is Scan for the keys that are less than before, the greatest first. An empty before
// is no bound.
func (tx *Tx) ScanBackward(prefix, before string) iter.Seq2[string, string] {
	return tx.tx.ScanBackward(prefix, before)
}

// Change is the newest state of a key that was written, deleted or has expired.
type Change struct {
	Key, Value string
	Deleted    bool // the key does not exist, and Value is empty
}

// ErrTooOld means that Changes cannot continue from a position. The caller drops its copy of the
// keys, and starts again with an empty position.
var ErrTooOld = kv.ErrTooOld

// Changes returns the keys with a prefix that were written or removed after the position since, in
// byte order, and the position for the next call. An empty position requests all keys. A deleted key
// may be one that the caller never saw. Changes ignores the transaction's own writes. The whole
// prefix counts as read, so Watch runs its function again after each change.
//
// A position belongs to one prefix, and works on every node. The error is ErrTooOld if the position
// is malformed, comes from another or a restored cluster, or is older than this node's last loaded
// snapshot or its memory of removed keys (8 MiB). ViewLocal and eventual reads get another error if
// the position is newer than this node's state.
func (tx *Tx) Changes(prefix, since string) (changes []Change, next string, err error) {
	next, err = tx.tx.ChangesSince(prefix, since, func(key, value string, isDeleted bool) {
		changes = append(changes, Change{Key: key, Value: value, Deleted: isDeleted})
	})
	return changes, next, err
}

// Put stores a value.
func (tx *Tx) Put(key, value string) {
	tx.tx.Change(kv.Change{Kind: kv.ChangePut, Key: []byte(key), Value: []byte(value)})
}

// PutWithTTL stores a value that expires after ttl, which is between a second and a year. The key is
// never removed early, and the time without a leader does not count. Put makes the key permanent
// again, and Add keeps its TTL.
func (tx *Tx) PutWithTTL(key, value string, ttl time.Duration) {
	tx.tx.ChangeWithTTL(kv.Change{Kind: kv.ChangePut, Key: []byte(key), Value: []byte(value)}, ttl)
}

// Touch gives a key a new TTL, and reports whether the key exists, which counts as a read. For other
// transactions and for waiting reads, that is no change.
func (tx *Tx) Touch(key string, ttl time.Duration) (found bool) {
	_, found = tx.Get(key)
	tx.tx.ChangeWithTTL(kv.Change{Kind: kv.ChangeTouch, Key: []byte(key)}, ttl)
	return found
}

// Add adds to a decimal value without reading it, so it causes no conflict. A missing key counts as
// 0. If the value is no number, or the sum overflows, the transaction fails with ErrInvalid, and
// the client of a route gets 409.
func (tx *Tx) Add(key string, n int64) {
	tx.tx.Change(kv.Change{Kind: kv.ChangeAdd, Key: []byte(key), Delta: n})
}

// AddWithTTL is like [Tx.Add], but if it creates the key, the key expires after ttl, which is between a
// second and a year. An existing key keeps its TTL, or stays permanent.
func (tx *Tx) AddWithTTL(key string, n int64, ttl time.Duration) {
	tx.tx.ChangeWithTTL(kv.Change{Kind: kv.ChangeAdd, Key: []byte(key), Delta: n}, ttl)
}

// Delete removes a key, if it exists.
func (tx *Tx) Delete(key string) { tx.tx.Change(kv.Change{Kind: kv.ChangeDelete, Key: []byte(key)}) }

// DeletePrefix removes all keys that begin with prefix. They count as written.
func (tx *Tx) DeletePrefix(prefix string) {
	tx.tx.Change(kv.Change{Kind: kv.ChangeDeletePrefix, Key: []byte(prefix)})
}

// OnCommit makes this node call f if this run is committed, before Update returns or the response is
// sent. That happens at most once: not for a kept response, and not if the node dies or the outcome
// is unknown. A panic in f is logged. OnCommit counts as a write.
func (tx *Tx) OnCommit(f func()) { tx.tx.OnCommit(f) }
