package readindex

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
)

// A Round is one attempt to obtain a read index, meaning a log index that covers every write
// acknowledged before the round started. It is shared by all the reads that joined before then.
type Round struct {
	reader  *Reader
	created time.Time     // when the first read joined
	started time.Time     // after the last read joined but before the first request was sent
	done    chan struct{} // closed once Index, Term and Err are set

	Index uint64
	Term  uint64 // term of the leader that provided Index
	Err   error
}

// await blocks until this node has applied the round's read index. It returns an error if the round
// fails.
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
	r.reader.MarkFresh(r.started)
	return nil
}

// expired reports whether the round's first read has waited longer than Config.Timeout.
func (r *Round) expired() bool { return time.Since(r.created) > r.reader.Timeout }

// A roundRunner runs one Round at a time. Reads that arrive during a round must join the next one,
// because the current round's index may not cover writes acknowledged since it started.
type roundRunner struct {
	reader *Reader

	mu      sync.Mutex
	run     func(*Round) // sets Index, Term and Err
	next    *Round       // the round that new reads join; nil if none are waiting
	running bool         // whether loop is running
}

// SetRunFunc lets tests replace the function that runs each round.
func (r *roundRunner) SetRunFunc(run func(*Round)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.run = run
}

// Join returns the next round, which is guaranteed not to have started before the call. If no other
// round is running, Join starts it.
func (r *roundRunner) Join() *Round {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.next == nil {
		r.next = &Round{reader: r.reader, created: clock.Now(), done: make(chan struct{})}
	}
	joined := r.next

	if !r.running {
		r.running = r.reader.Tasks.Go(r.loop)
	}
	if !r.running { // the node is closed
		r.next = nil
		joined.Err = outcome.ErrClosed
		close(joined.done)
	}
	return joined
}

// loop runs rounds until no more reads are waiting.
func (r *roundRunner) loop() {
	for {
		runtime.Gosched() // give runnable reads a chance to join this round

		r.mu.Lock()
		round := r.next
		run := r.run
		r.next = nil
		r.running = round != nil
		r.mu.Unlock()
		if round == nil {
			return
		}

		round.started = clock.Now()
		run(round)
		close(round.done)
	}
}
