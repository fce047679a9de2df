package batch

import (
	"context"
	"errors"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/kv"
)

// A cancelled proposal no longer counts towards the memory limit, so its buffer must be freed.
func TestCancelledProposalFreesItsBuffer(t *testing.T) {
	t.Parallel()
	p := &Proposer{
		cfg:     Config{CheckFormat: func(uint64) error { return nil }},
		queue:   make(chan *proposal, 1),
		stopCtx: t.Context(),
	}
	p.pool.New = func() any { return &proposal{done: make(chan decision, 1)} }
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	_, err := p.Propose(ctx, &kv.Command{Op: kv.OpPut, Key: []byte("k"), Value: make([]byte, 1<<20)})

	if !errors.Is(err, outcome.ErrNotApplied) {
		t.Errorf("Propose with a cancelled context: error = %v, want ErrNotApplied", err)
	}
	if pr := <-p.queue; pr.encoded != nil {
		t.Errorf("cancelled proposal still holds a %d-byte buffer, want nil", len(pr.encoded))
	}
	if got := p.pendingBytes.Load(); got != 0 {
		t.Errorf("bytes pending after the only proposal was cancelled = %d, want 0", got)
	}
}

// The memory limit only counts the part of a buffer that is in use.
func TestWriteOnlyReusesBufferOfSimilarSize(t *testing.T) {
	t.Parallel()
	const pooledBytes = 100_000
	for valueBytes, wantReuse := range map[int]bool{10: false, pooledBytes - 1000: true} {
		p := &Proposer{
			cfg:     Config{CheckFormat: func(uint64) error { return nil }},
			queue:   make(chan *proposal, 1),
			stopCtx: t.Context(),
		}
		p.pool.New = func() any {
			return &proposal{Commands: Commands{encoded: make([]byte, 1, pooledBytes), count: 1}, done: make(chan decision, 1)}
		}
		go p.Propose(t.Context(), &kv.Command{Op: kv.OpPut, Key: []byte("k"), Value: make([]byte, valueBytes)}) //nolint:errcheck // ends with the test

		pr := <-p.queue
		pr.claim()
		if reused := cap(pr.encoded) == pooledBytes; reused != wantReuse {
			t.Errorf("value of %d bytes: buffer reused = %t, want %t", valueBytes, reused, wantReuse)
		}
		if pr.Len() != 1 {
			t.Errorf("value of %d bytes: the proposal has %d commands, want 1", valueBytes, pr.Len())
		}
	}
}
