package client

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptrace"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	minConcurrency = 4                     // calls are sent alone while fewer than this many are in flight
	maxBatchDelay  = 10 * time.Millisecond // how long a batch waits for the previous one

	// minUrgentConcurrency replaces minConcurrency for calls that have little time to wait for others.
	minUrgentConcurrency = 32

	maxBatchCalls = 128
	maxBatchBytes = 108_000           // HAProxy can retry a body of up to 110 kB
	maxCallBytes  = maxBatchBytes / 2 // larger calls are sent alone

	// Calls above largeCallBytes fill batches so quickly that they count towards maxUnbatched too.
	largeCallBytes = 2 << 10
)

// batcher collects concurrent calls into batches. A client has one for reads and one for writes.
// docs/internals/clients.md describes the data flow and the failure modes. The list of calls is
// guarded by the batcher's mutex until the batch closes. A call's result is written by the batch's
// goroutine and read only after it closes the call's done channel.
type batcher struct {
	format batchFormat
	delay  time.Duration // maxBatchDelay, except in tests
	active *atomic.Int32 // calls in flight in both directions, whether batched or not

	probes    *probeGate
	unbatched []semaphore // see maxUnbatched

	// large, if set, collects the calls above largeCallBytes. A batch of writes is executed only once
	// all of it has arrived, so on a slow link, they would hold up the small ones.
	large *batcher

	mu       sync.Mutex
	open     *batch          // nil if no calls are waiting
	previous <-chan struct{} // closed once all callers have left the newest batch
	incoming <-chan struct{} // like previous, for the newest batch of reads whose callers write next
}

func newBatchers(level Consistency, servers int) (reads, writes *batcher) {
	active := new(atomic.Int32)
	newBatcher := func(format batchFormat) *batcher {
		return &batcher{
			format:    format,
			delay:     maxBatchDelay,
			active:    active,
			probes:    newProbeGate(servers),
			unbatched: newSemaphores(servers, maxUnbatched),
		}
	}

	writes = newBatcher(writeFormat{})
	writes.large = &batcher{format: writes.format, delay: writes.delay}
	return newBatcher(newReadFormat(level)), writes
}

// batch is a set of calls that share a request.
type batch struct {
	server int // index into Client.urls
	cancel context.CancelFunc
	full   chan struct{}

	watchdog atomic.Pointer[watchdog] // nil until the batch is sent

	// These fields are guarded by batcher.mu. Only callers changes after the batch has closed.
	calls   []*batchedCall
	bytes   int
	callers int
}

// batchedCall is a call's place in a batch. If the batch sets neither resp nor err, it did not
// execute the call, which must be sent alone from now on.
type batchedCall struct {
	request
	size  int // see batchFormat
	batch *batch
	done  chan struct{} // closed once resp and err are final
	resp  response
	err   error

	// Only the batch's goroutine uses these fields.
	finished bool
	sameKey  *batchedCall // another read of the same key
}

// finish hands the call's result to its caller, unless that has already happened.
func (call *batchedCall) finish() {
	if !call.finished {
		call.finished = true
		close(call.done)
	}
}

// canBatch reports whether a call is of a kind that can share a request: it has a batcher, is small
// and is not being traced.
func canBatch(ctx context.Context, r *request) bool {
	return r.batcher != nil && r.batcher.format.size(r) <= maxCallBytes && httptrace.ContextClientTrace(ctx) == nil
}

// isBusy reports whether enough calls are in flight for r to be worth batching.
func (b *batcher) isBusy(r *request) bool {
	if r.progressLimit < minWithdrawTime {
		return b.active.Load() >= minUrgentConcurrency
	}
	return b.active.Load() >= minConcurrency
}

// attemptInBatch sends the call in a batch. A large call first waits for its turn.
func (rt *retrier) attemptInBatch(ctx context.Context) attemptResult {
	size := rt.req.batcher.format.size(&rt.req)
	if size <= largeCallBytes {
		return rt.joinBatch(ctx, size)
	}
	return rt.attemptInTurn(ctx, func(ctx context.Context) attemptResult { return rt.joinBatch(ctx, size) })
}

// joinBatch adds the call to a batch and waits for its result.
func (rt *retrier) joinBatch(ctx context.Context, size int) attemptResult {
	result := attemptResult{batched: true}
	result.resp.waitingSince = time.Now()

	call := &batchedCall{request: rt.req, size: size, done: make(chan struct{})}
	if size > largeCallBytes && call.batcher.large != nil {
		call.batcher = call.batcher.large
	}
	b := call.batcher
	b.join(rt.client, rt.server, call)

	overdue := time.NewTimer(call.timeLeft(result.resp.waitingSince))
	defer overdue.Stop()

	for {
		select {
		case <-overdue.C:
			result.resp.waitingSince = call.lastProgress(result.resp.waitingSince)
			if left := call.timeLeft(result.resp.waitingSince); left > 0 {
				overdue.Reset(left)
				continue
			}
			result.err, result.overdue = errAttemptTimeout, call
		case <-ctx.Done():
			result.resp.unsent = b.leave(call)
			result.err = ctx.Err()
		case <-call.done:
			b.leave(call)
			result.resp, result.err = call.resp, call.err
		}
		return result
	}
}

// timeLeft returns how much longer the call may wait for its batch without progress. The batch's
// watchdog enforces maxProgressLimit, so the call only has to enforce a shorter one.
func (call *batchedCall) timeLeft(waitingSince time.Time) time.Duration {
	left := time.Until(call.deadline)
	if call.progressLimit < maxProgressLimit {
		left = min(left, call.progressLimit-time.Since(waitingSince))
	}
	return left
}

// lastProgress returns when the call's batch last made progress, or otherwise known. On a slow link, a
// second copy would only compete with the batch. A small write is the exception, because it can
// overtake the rest of its batch at little cost.
func (call *batchedCall) lastProgress(known time.Time) time.Time {
	w := call.batch.watchdog.Load()
	if w == nil || (call.isWrite && call.size <= largeCallBytes) {
		return known
	}
	return w.lastProgress()
}

// hedge continues the retry loop of a call whose batch is overdue. The server may only be slow, so
// it still accepts a definitive result from the batch.
func (rt *retrier) hedge(ctx context.Context, call *batchedCall) (response, error) {
	defer call.batcher.leave(call)

	retryCtx, cancel := context.WithCancel(ctx)
	var settled bool
	var wg sync.WaitGroup
	wg.Go(func() {
		select {
		case <-retryCtx.Done():
		case <-call.done:
			succeeded := call.err == nil && call.resp.status != 0
			if succeeded || settlesWrite(call.resp) {
				settled = true
				cancel()
			}
		}
	})

	resp, err := rt.run(retryCtx)
	cancel()
	wg.Wait()

	switch {
	case err == nil || !settled:
		return resp, err
	case call.err != nil:
		return call.resp, fmt.Errorf("%s: %w", rt.client.urls[call.batch.server], call.err)
	}
	return call.resp, nil
}

// join adds a call to the open batch for a server, starting one if necessary. The caller must call
// leave.
func (b *batcher) join(c *Client, server int, call *batchedCall) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.open != nil && b.open.bytes+call.size > maxBatchBytes {
		b.closeFull()
	}
	if b.open == nil || b.open.server != server {
		ctx, cancel := context.WithCancel(context.Background())
		b.open = &batch{
			server: server,
			cancel: cancel,
			full:   make(chan struct{}),
		}
		go b.run(ctx, c, b.open, b.previous)
		b.previous = ctx.Done()
	}

	if call.precedesWrite {
		c.writes.expect(b.previous)
	}

	shared := b.open
	call.batch = shared
	shared.calls = append(shared.calls, call)
	shared.bytes += call.size
	shared.callers++
	if len(shared.calls) == maxBatchCalls || shared.bytes+call.size > maxBatchBytes {
		b.closeFull()
	}
}

// closeFull lets the open batch go without waiting for the previous one. The caller must hold b.mu.
func (b *batcher) closeFull() {
	close(b.open.full)
	b.open = nil
}

// expect makes batches wait for the callers of a batch of reads, until left is closed.
func (b *batcher) expect(left <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.incoming = left
}

// leave gives up a call's interest in a batch, and reports whether that was in time to keep the
// call from being sent. The last caller to leave cancels the batch.
func (b *batcher) leave(call *batchedCall) (removed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	shared := call.batch
	shared.callers--
	if shared.callers == 0 {
		shared.cancel()
	}
	if b.open != shared {
		return false
	}

	shared.calls = slices.DeleteFunc(shared.calls, func(other *batchedCall) bool { return other == call })
	shared.bytes -= call.size
	if shared.callers == 0 {
		b.open = nil
	}
	return true
}

// run lets a batch fill up while the previous one is in flight, then closes and sends it.
func (b *batcher) run(ctx context.Context, c *Client, shared *batch, previous <-chan struct{}) {
	delay := time.NewTimer(b.delay)
	defer delay.Stop()
	waitFor := func(left <-chan struct{}) (inTime bool) {
		defer runtime.Gosched() // let callers that are ready to run join first
		if left == nil {
			return true
		}
		select {
		case <-left:
			return true
		case <-shared.full:
		case <-delay.C:
		case <-ctx.Done():
		}
		return false
	}

	// Lock calls alternate between reads and writes. Unless we wait for those that are reading, they
	// settle into groups that each need a commit of their own.
	if waitFor(previous) {
		b.mu.Lock()
		incoming := b.incoming
		b.mu.Unlock()
		waitFor(incoming)
	}

	b.mu.Lock()
	if b.open == shared {
		b.open = nil
	}
	b.mu.Unlock()

	if ctx.Err() == nil {
		b.attempt(ctx, c, shared)
	}
	for _, call := range shared.calls {
		call.finish()
	}
}

// attempt sends a closed batch once, and stores the result in each call.
func (b *batcher) attempt(ctx context.Context, c *Client, shared *batch) {
	r := b.format.combine(shared.calls)
	r.transport = c.transport
	r.progressLimit = maxProgressLimit
	r.onStart = shared.watchdog.Store
	for _, call := range shared.calls {
		if call.deadline.After(r.deadline) {
			r.deadline = call.deadline
		}
		if call.transport == c.unpooled {
			r.transport = c.unpooled
		}
	}

	resp, err := c.attempt(ctx, c.urls[shared.server], r)
	switch {
	case err == nil:
		if err = b.format.split(resp, shared.calls); err == nil {
			c.rotation.recordServed(shared.server, false)
			c.pool.recordStored(shared.executed()...) // their callers may have left
			return
		}
	case !isRetryable(resp.status) && (!r.isWrite || !mayHaveExecuted(resp)):
		return // each call might be accepted on its own
	}

	// A non-retryable status for the batch must not fail its calls, so treat it as no response.
	if !isRetryable(resp.status) {
		resp = response{delivery: resp.delivery}
	}
	for _, call := range shared.calls {
		if !call.finished {
			call.resp, call.err = resp, err
		}
	}
}

// executed returns the writes in an answered batch that succeeded.
func (b *batch) executed() []writeID {
	var writes []writeID
	for _, call := range b.calls {
		if call.isWrite && call.resp.status == http.StatusOK {
			writes = append(writes, call.id)
		}
	}
	return writes
}
