package engine

import (
	"context"
	"errors"

	"github.com/dengine/dengine/node/internal/consensus/batch"
	"github.com/dengine/dengine/node/internal/consensus/replica"
)

// ErrBatchFull means that a batch has no room for another write. Execute the batch, and add the
// write to the next one.
var ErrBatchFull = errors.New("the batch is full")

// ErrHeld means that a write must wait for a transaction, and would delay the rest of its batch. Pass
// the write to Node.Do.
var ErrHeld = errors.New("a transaction holds the keys of the write")

// Batch has writes that share log entries, which is much faster than one entry for each. Each write
// has its own condition, identity and outcome: a batch is no transaction. The writes are executed
// in the order in which they were added. NewBatch makes a Batch. Only one goroutine at a time can
// use it. Only the leader executes a batch.
type Batch struct {
	node     *Node
	commands batch.Commands
	outcomes []Outcome
}

// Outcome is the result of one write, as Node.Do returns it.
type Outcome struct {
	Result Result
	Err    error
}

// NewBatch returns an empty batch.
func (n *Node) NewBatch() *Batch { return &Batch{node: n} }

// Add adds a copy of a write. The error is ErrBatchFull, ErrHeld, or the one that Node.Do would
// return for an invalid write. After an error, the batch is unchanged.
func (b *Batch) Add(w Write) error {
	cmd, err := b.node.commandOf(&w)
	if err == nil {
		err = b.node.checkIdempotencyShare(&cmd)
	}
	if err != nil {
		return replica.NotApplied(err)
	}
	if b.node.hasRaft.Load() && b.node.forwarder.IsHeld(&cmd) {
		return ErrHeld
	}
	if !b.commands.Add(&cmd, b.node.cfg.MaxEntryBytes) {
		return ErrBatchFull
	}
	return nil
}

// Do executes the writes, and returns the outcome of each, in the order in which they were added.
// The outcomes are valid until the next call of Do. Afterwards, the batch is empty and can be used
// again.
func (b *Batch) Do(ctx context.Context) []Outcome {
	count := b.commands.Len()
	if count == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, b.node.cfg.WriteTimeout)
	defer cancel()
	results, err := b.node.proposeBatch(ctx, &b.commands)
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
