package readindex

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
)

// Round is one attempt to learn a read index: a log index that covers all writes acknowledged
// before the round began. It serves every read that joined before that.
type Round struct {
	reader  *Reader
	created time.Time     // when the first read joined
	began   time.Time     // after the last read joined, and before the first request was sent
	done    chan struct{} // closed when Index, Term and Err are set
	Index   uint64
	Term    uint64 // of the leader that named the index
	Err     error
}

// await returns once this node has applied the read index of the round. It returns an error if the
// round has failed.
func (r *Round) await(ctx context.Context) error {
	select {
	case <-r.done:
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

// isOverdue reports whether the first read of the round has waited for Config.Timeout.
func (r *Round) isOverdue() bool { return time.Since(r.created) > r.reader.Timeout }

// rounds runs one Round at a time. Reads that arrive during a round join the next one, because the
// index of the present round may lack a write that was acknowledged since it began.
type rounds struct {
	reader *Reader

	mu        sync.Mutex
	run       func(*Round) // sets Index, Term and Err
	next      *Round       // the round that new reads join; nil if no read waits
	isRunning bool         // loop is running
}

// Use sets the function that runs each round. Tests replace it.
func (r *rounds) Use(run func(*Round)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.run = run
}

// Join returns the next round, which has not begun yet. It starts the round if no other one is
// running.
func (r *rounds) Join() *Round {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = &Round{reader: r.reader, created: clock.Now(), done: make(chan struct{})}
	}
	joined := r.next
	if !r.isRunning {
		r.isRunning = r.reader.Tasks.Go(r.loop)
	}
	if !r.isRunning { // the node has closed
		r.next = nil
		joined.Err = outcome.ErrClosed
		close(joined.done)
	}
	return joined
}

// loop runs rounds as long as reads wait for one.
func (r *rounds) loop() {
	for {
		runtime.Gosched() // reads that are ready to run can join the same round
		r.mu.Lock()
		round := r.next
		run := r.run
		r.next = nil
		r.isRunning = round != nil
		r.mu.Unlock()
		if round == nil {
			return
		}
		round.began = clock.Now()
		run(round)
		close(round.done)
	}
}
