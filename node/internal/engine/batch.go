package engine

import (
	"context"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/kv"
)

// A Batch packs multiple writes into shared log entries, which is much faster than using one entry
// per write. It is not a transaction: each write has its own condition, deduplication ID and
// outcome. Writes are executed in the order they were added, and only the leader accepts them.
//
// Create a Batch with NewBatch. It is not safe for concurrent use.
type Batch struct {
	node     *Node
	commands consensus.Batch
	outcomes []Outcome
}

// An Outcome holds what Node.Do would have returned for one write in a batch.
type Outcome struct {
	Result Result
	Err    error
}

// NewBatch returns an empty batch.
func (n *Node) NewBatch() *Batch { return &Batch{node: n, commands: n.Group.NewBatch()} }

// Add copies w into the batch. It returns the same validation errors as Node.Do, or an error from
// consensus.Batch.Add. On error, the batch is left unchanged.
func (b *Batch) Add(w Write) error {
	cmd, err := b.node.newCommand(&w)
	if err != nil {
		return consensus.NotApplied(err)
	}
	return b.commands.Add(&cmd)
}

// Do executes the writes and returns their outcomes in the order they were added. The returned
// slice is only valid until the next call to Do. The batch is left empty and can be reused.
func (b *Batch) Do(ctx context.Context) []Outcome {
	count := b.commands.Len()
	if count == 0 {
		return nil
	}

	results, err := b.commit(ctx)
	b.outcomes = b.outcomes[:0]
	for i := range count {
		o := Outcome{Err: err}
		if err == nil {
			o.Result, o.Err = b.node.convertResult(&results[i])
		}
		b.outcomes = append(b.outcomes, o)
	}
	return b.outcomes
}

// commit is like consensus.Batch.Commit, but first checks that the node may serve clients.
func (b *Batch) commit(ctx context.Context) ([]kv.Result, error) {
	n := b.node
	err := n.Group.Check(consensus.Leading) // a batch never waits for a leader
	if err == nil {
		err = n.awaitTokenCheck(ctx)
	}
	if err != nil {
		b.commands = n.Group.NewBatch()
		return nil, consensus.NotApplied(err)
	}
	return b.commands.Commit(ctx)
}
