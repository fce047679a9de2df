package engine

import (
	"context"

	"github.com/dengine/dengine/node/internal/consensus"
)

// Batch is a set of writes that share log entries, which is much faster than one entry per write. A
// batch is not a transaction: each write has its own condition, deduplication id and outcome. The
// writes are executed in the order they were added, and only by the leader. Create a Batch with
// NewBatch. It is not safe for concurrent use.
type Batch struct {
	node     *Node
	commands consensus.Batch
	outcomes []Outcome
}

// Outcome is the result of one write, as Node.Do returns it.
type Outcome struct {
	Result Result
	Err    error
}

// NewBatch returns an empty batch.
func (n *Node) NewBatch() *Batch { return &Batch{node: n, commands: n.Group.NewBatch()} }

// Add adds a copy of a write. The error is that of consensus.Batch.Add, or the one that Node.Do would
// return for an invalid write. After an error, the batch is unchanged.
func (b *Batch) Add(w Write) error {
	cmd, err := b.node.commandOf(&w)
	if err != nil {
		return consensus.NotApplied(err)
	}
	return b.commands.Add(&cmd)
}

// Do executes the writes, and returns the outcome of each, in the order in which they were added.
// The outcomes are valid until the next call of Do. Afterwards, the batch is empty and can be used
// again.
func (b *Batch) Do(ctx context.Context) []Outcome {
	count := b.commands.Len()
	if count == 0 {
		return nil
	}
	results, err := b.commands.Commit(ctx)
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
