package node

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	"github.com/dengine/dengine/node/internal/consensus/batch"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// ETag identifies one version of a value. Compare ETags only for equality. 0 means that there is no value.
type ETag uint64

// String returns the ETag in the form of an HTTP header, with its quotes (RFC 9110, 8.8.3).
func (t ETag) String() string { return string(t.AppendTo(nil)) }

// AppendTo appends the result of String to b.
func (t ETag) AppendTo(b []byte) []byte {
	b = append(b, '"')
	b = strconv.AppendUint(b, uint64(t), 36)
	return append(b, '"')
}

// Condition must hold when a write is executed. Otherwise, the write changes nothing, and Result.Failed is true. The zero
// value always holds. See RFC 9110, 13.1.
type Condition struct{ c kv.Condition }

// IfExists holds if the key exists.
func IfExists() Condition { return Condition{kv.Condition{Kind: kv.CondExists}} }

// IfAbsent holds if the key does not exist.
func IfAbsent() Condition { return Condition{kv.Condition{Kind: kv.CondAbsent}} }

// IfMatch holds if the current ETag of the key is one of tags. At most MaxConditionTags are allowed.
func IfMatch(tags ...ETag) Condition { return tagged(kv.CondMatch, tags) }

// IfNoneMatch holds if the key does not exist, or its current ETag is none of tags. At most MaxConditionTags are allowed.
func IfNoneMatch(tags ...ETag) Condition { return tagged(kv.CondNoMatch, tags) }

func tagged(kind kv.CondKind, tags []ETag) Condition {
	c := kv.Condition{Kind: kind, Revs: make([]uint64, len(tags))}
	for i, t := range tags {
		c.Revs[i] = uint64(t)
	}
	return Condition{c}
}

// Write is a change of one key.
type Write struct {
	Key      []byte
	Value    []byte
	Delete   bool // delete the key instead of storing Value; the key need not exist
	Cond     Condition
	Identity Identity
}

// Result is the result of a write that was executed, or whose condition failed.
type Result struct {
	Index  uint64 // log index of the write: a read with this MinIndex sees the write
	Failed bool   // the condition did not hold, and nothing was changed
	// ETag is that of the new value. After a Delete, it identifies the deletion. If the condition failed, it is that of the
	// current value, or 0 if the key does not exist.
	ETag     ETag
	Writes   uint64 // writes to the key since it was created, including this one
	Found    bool   // the key existed before
	Replayed bool   // the cluster had executed the write before, and this is the stored result: see Identity
}

// Put stores a value. Only the leader accepts writes. Put returns after a majority has the write on disk and this node has
// applied it. An error wraps ErrNotApplied or ErrUnknown, and the cause. A condition that does not hold is no error: see
// Result.Failed. The caller can change key and value after Put has returned.
func (n *Node) Put(ctx context.Context, key, value []byte, cond Condition) (Result, error) {
	return n.Do(ctx, Write{Key: key, Value: value, Cond: cond})
}

// Delete deletes a key, which need not exist. Errors are those of Put.
func (n *Node) Delete(ctx context.Context, key []byte, cond Condition) (Result, error) {
	return n.Do(ctx, Write{Key: key, Delete: true, Cond: cond})
}

// Do executes a write that may have an identity. Errors are those of Put. If the cluster rejects the write because of its
// identity, the error also wraps one of these:
//
//   - ErrSessionUnknown, ErrSequenceAnswered: with ErrUnknown, because an earlier copy may have been executed.
//   - ErrSequenceBeyondWindow, ErrSequenceReused, ErrIdentitiesFull, ErrKeyShare, ErrKeyReused: with ErrNotApplied.
func (n *Node) Do(ctx context.Context, w Write) (Result, error) {
	b := n.NewBatch()
	if err := b.Add(w); err != nil {
		return Result{}, err
	}
	o := b.Do(ctx)[0]
	return o.Result, o.Err
}

func checkWrite(c *kv.Command, maxValueBytes int) error {
	if err := input.CheckKey(c.Key); err != nil {
		return err
	}
	if len(c.Value) > maxValueBytes {
		return fmt.Errorf("value: %w: %d bytes, at most %d: raise max-value-bytes", ErrTooLarge, len(c.Value), maxValueBytes)
	}
	if len(c.Cond.Revs) > MaxConditionTags {
		return fmt.Errorf("condition: %w: %d entity tags, at most %d", ErrTooLarge, len(c.Cond.Revs), MaxConditionTags)
	}
	return nil
}

// statusErrors has the errors of commands that the state machine did not execute.
var statusErrors = map[kv.Status]error{
	kv.StatusFull:             replica.NotApplied(ErrIdentitiesFull),
	kv.StatusKeyReused:        replica.NotApplied(ErrKeyReused),
	kv.StatusSessionUnknown:   replica.Unknown(ErrSessionUnknown), // an earlier copy of the write may have been executed
	kv.StatusSequenceAnswered: replica.Unknown(ErrSequenceAnswered),
	kv.StatusBeyondWindow:     replica.NotApplied(ErrSequenceBeyondWindow),
	kv.StatusSequenceReused:   replica.NotApplied(ErrSequenceReused),
}

// resultOf converts a result of the state machine.
func (n *Node) resultOf(res *kv.Result) (Result, error) {
	err := statusErrors[res.Status]
	if res.Status == kv.StatusOverQuota {
		bytes, quota := n.core.Load().FSM.Data()
		err = replica.NotApplied(fmt.Errorf("%w: the data has %d bytes, max-data-bytes is %d", ErrQuotaExceeded, bytes, quota.MaxDataBytes))
	}
	if err != nil {
		return Result{Index: res.Index, Replayed: res.Replayed}, err
	}
	return Result{
		Index: res.Index, Failed: res.Status == kv.StatusPrecondition,
		ETag: ETag(res.Rev), Writes: res.Writes, Found: res.Found, Replayed: res.Replayed,
	}, nil
}

// propose puts commands into the log, and returns a result for each once this node has applied them. An error wraps
// ErrNotApplied or ErrUnknown.
func (n *Node) propose(ctx context.Context, commands *batch.Commands) ([]kv.Result, error) {
	c, err := n.core.Load(), cmp.Or(input.CheckContext(ctx), n.role.OutOfService())
	switch {
	case err != nil:
	case n.closing.Load():
		err = ErrClosed
	case c == nil:
		err = n.startingError()
	case c.Raft.State() != raft.Leader:
		err = ErrNoLeader
		if _, other := c.OtherLeader(); other {
			err = ErrNotLeader
		}
	default:
		if stuck := c.store.Disk.Check(); stuck != nil {
			err = replica.NoLeader(stuck)
		}
	}
	if err != nil {
		return nil, replica.NotApplied(err)
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.WriteTimeout)
	defer cancel()
	return c.proposer.ProposeAll(ctx, commands)
}
