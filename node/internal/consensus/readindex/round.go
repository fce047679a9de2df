package readindex

import (
	"context"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/replica"
)

// Round is one attempt to learn a read index: a log index that covers all writes acknowledged before the round began.
// It serves every read that joined before that.
type Round struct {
	reader  *Reader
	created time.Time     // when the first read joined
	began   time.Time     // after the last read joined, and before the first probe was sent
	known   chan struct{} // closed when Index, Term and Err are set
	Index   uint64
	Term    uint64 // of the leader that named the index
	Err     error
}

// await returns once this node has applied the read index of the round. It returns an error if the round has failed.
func (r *Round) await(ctx context.Context) error {
	select {
	case <-r.known:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if r.Err != nil {
		return r.Err
	}
	if err := r.reader.AwaitIndex(ctx, r.Index); err != nil {
		return err
	}
	r.reader.NoteFresh(r.began)
	return nil
}

// rounds runs one Round at a time. Reads that arrive during a round join the next one.
type rounds struct {
	reader *Reader

	mu   sync.Mutex
	run  func(*Round) // sets Index, Term and Err
	next *Round       // the round that new reads join; nil if no read waits
	busy bool         // loop is running
}

// Use sets the function that runs each round. Tests replace it.
func (r *rounds) Use(run func(*Round)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.run = run
}

// Join returns the next round, which has not begun yet. It starts the round if no other one is running.
func (r *rounds) Join() *Round {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = &Round{reader: r.reader, created: clock.Now(), known: make(chan struct{})}
	}
	joined := r.next
	if !r.busy {
		if r.busy = r.reader.Tasks.Go(r.loop); !r.busy {
			r.next = nil
			joined.Err = replica.ErrClosed
			close(joined.known)
		}
	}
	return joined
}

// loop runs rounds as long as reads wait for one.
func (r *rounds) loop() {
	for {
		r.mu.Lock()
		now, run := r.next, r.run
		if r.next = nil; now == nil {
			r.busy = false
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		now.began = clock.Now()
		run(now)
		close(now.known)
	}
}
