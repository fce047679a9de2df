package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/dengine/dengine/node/internal/consensus/batch"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/dengine/dengine/node/internal/kv"
)

// ErrBatchFull means that a batch has no room for another write. Execute the batch, and add the write to the next one.
var ErrBatchFull = errors.New("the batch is full")

// Batch has writes that share log entries, which is much faster than one entry for each. Each write has its own condition,
// identity and outcome: a batch is no transaction. The writes are executed in the order in which they were added. NewBatch
// makes a Batch. Only one goroutine at a time can use it.
type Batch struct {
	node     *Node
	commands batch.Commands
	outcomes []Outcome
}

// Outcome is the result of one write, as Node.Do returns it.
type Outcome struct {
	Result
	Err error
}

// NewBatch returns an empty batch.
func (n *Node) NewBatch() *Batch { return &Batch{node: n} }

// Add adds a copy of a write. The error is ErrBatchFull, or the one that Node.Do would return for an invalid write. After an
// error, the batch is unchanged.
func (b *Batch) Add(w Write) error {
	if b.node == nil {
		return replica.NotApplied(fmt.Errorf("batch: %w: the batch belongs to no node: make it with Node.NewBatch", ErrBadInput))
	}
	cmd := kv.Command{Op: kv.OpPut, Key: w.Key, Value: w.Value, Cond: w.Cond.c}
	if w.Delete {
		cmd.Op, cmd.Value = kv.OpDelete, nil
	}
	if err := cmp.Or(checkWrite(&cmd, b.node.cfg.MaxValueBytes), w.Identity.validate()); err != nil {
		return replica.NotApplied(err)
	}
	w.Identity.addTo(&cmd)
	if c := b.node.core.Load(); c != nil && c.Raft.State() == raft.Leader && c.FSM.ExceedsShare(&cmd.ID) {
		return replica.NotApplied(ErrKeyShare)
	}
	spoilIdentity(&cmd)
	if !b.commands.Add(&cmd, b.node.cfg.MaxEntryBytes) {
		return ErrBatchFull
	}
	return nil
}

// Do executes the writes, and returns the outcome of each, in the order in which they were added. The outcomes are valid
// until the next call of Do. Afterwards, the batch is empty and can be used again.
func (b *Batch) Do(ctx context.Context) []Outcome {
	count := b.commands.Len()
	if count == 0 {
		return nil
	}
	results, err := b.node.propose(ctx, &b.commands)
	b.commands.Reset()
	b.outcomes = b.outcomes[:0]
	for i := range count {
		o := Outcome{Err: err}
		if err == nil {
			o.Result, o.Err = b.node.resultOf(&results[i])
		}
		b.outcomes = append(b.outcomes, o)
	}
	return b.outcomes
}
