package batch

import (
	"context"
	"errors"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/kv"
)

// The bytes of a cancelled proposal are no longer counted, so they must not stay in memory.
func TestCancelledProposalKeepsNoBytes(t *testing.T) {
	t.Parallel()
	p := &Proposer{cfg: Config{CheckFormat: func(uint64) error { return nil }}, queue: make(chan *proposal, 1), running: t.Context()}
	p.pool.New = func() any { return &proposal{done: make(chan decision, 1)} }
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := p.Propose(ctx, &kv.Command{Op: kv.OpPut, Key: []byte("k"), Value: make([]byte, 1<<20)})
	if !errors.Is(err, outcome.ErrNotApplied) {
		t.Errorf("got error %v, want ErrNotApplied", err)
	}
	if pr := <-p.queue; pr.encoded != nil || p.pending.Load() != 0 {
		t.Errorf("%d bytes are in memory, and %d are counted", len(pr.encoded), p.pending.Load())
	}
}
