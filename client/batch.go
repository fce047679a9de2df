package client

import (
	"context"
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
	maxCallBytes   = 2 << 10               // larger calls are sent alone

	// These limits keep an encoded batch below 110 kB, the most that HAProxy can retry.
	maxBatchCalls = 128
	maxBatchBytes = 48 << 10
)

// batcher collects the first attempts of concurrent calls into batches. A client has one for reads
// and one for writes. DESIGN.md describes the data flow and the failure modes.
type batcher struct {
	format batchFormat
	delay  time.Duration // maxBatchDelay, except in tests
	active atomic.Int32  // calls in flight, whether batched or not

	mu       sync.Mutex
	open     *batch          // nil if no calls are waiting
	previous <-chan struct{} // closed once all callers have left the newest batch
}

// batch is a set of calls that share a request.
type batch struct {
	server int // index into Client.urls
	cancel context.CancelFunc
	full   chan struct{}
	done   chan struct{} // closed once the calls have their results

	// These fields are guarded by batcher.mu. Only callers changes after the batch has closed.
	calls   []*batchedCall
	bytes   int
	callers int
}

// batchedCall is a call's place in a batch. If the batch sets neither resp nor err, it did not
// execute the call, which must start over alone.
type batchedCall struct {
	request
	resp response
	err  error
}

// send is like sendAlone, but the first attempt may share a request with concurrent calls.
func (b *batcher) send(ctx context.Context, c *Client, r request) (response, error) {
	active := b.active.Add(1)
	defer b.active.Add(-1)
	if active < minConcurrency || !canBatch(ctx, r) || c.rotation.failing() {
		return c.sendAlone(ctx, r, nil)
	}

	start := time.Now()
	call := &batchedCall{request: r}
	shared := b.join(c, call)
	if r.series != nil {
		r.series.batchDone = shared.done
	}
	first := firstAttempt{server: shared.server, start: start}
	first.resp.waitingSince = start

	// The batch's watchdog enforces maxProgressLimit, so the call only has to enforce a shorter
	// one.
	limit := r.deadline.Sub(start)
	if r.progressLimit < maxProgressLimit {
		limit = r.progressLimit
	}
	overdue := time.NewTimer(limit)
	defer overdue.Stop()

	select {
	case <-overdue.C:
		defer b.leave(shared, call)
		first.err = errAttemptTimeout
		return c.hedge(ctx, shared, call, &first)
	case <-ctx.Done():
		first.resp.unsent = b.leave(shared, call)
		first.err = ctx.Err()
		return c.sendAlone(ctx, r, &first)
	case <-shared.done:
		b.leave(shared, call)
	}

	switch {
	case call.err != nil:
		first.resp, first.err = call.resp, call.err
		return c.sendAlone(ctx, r, &first)
	case call.resp.status == 0:
		return c.sendAlone(ctx, r, nil)
	}
	return call.resp, nil
}

// canBatch reports whether a call is small, has time to wait for others and is not being traced.
func canBatch(ctx context.Context, r request) bool {
	return r.size() <= maxCallBytes && r.progressLimit >= minWithdrawTime &&
		ctx.Err() == nil && httptrace.ContextClientTrace(ctx) == nil
}

// hedge retries a call whose batch is overdue. The server may only be slow, so it still accepts a
// definitive result from the batch.
func (c *Client) hedge(ctx context.Context, shared *batch, call *batchedCall, first *firstAttempt) (response, error) {
	retryCtx, cancel := context.WithCancel(ctx)
	var settled bool
	var wg sync.WaitGroup
	wg.Go(func() {
		select {
		case <-retryCtx.Done():
		case <-shared.done:
			succeeded := call.err == nil && call.resp.status != 0
			if succeeded || settlesWrite(call.resp) {
				settled = true
				cancel()
			}
		}
	})

	resp, err := c.sendAlone(retryCtx, call.request, first)
	cancel()
	wg.Wait()

	if err == nil || !settled {
		return resp, err
	}
	first.resp, first.err = call.resp, call.err
	return c.sendAlone(ctx, call.request, first)
}

// join adds a call to the open batch, starting one if necessary. The caller must call leave.
func (b *batcher) join(c *Client, call *batchedCall) *batch {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.open == nil {
		ctx, cancel := context.WithCancel(context.Background())
		b.open = &batch{
			server: c.rotation.first(),
			cancel: cancel,
			full:   make(chan struct{}),
			done:   make(chan struct{}),
		}
		go b.run(ctx, c, b.open, b.previous)
		b.previous = ctx.Done()
	}

	shared := b.open
	shared.calls = append(shared.calls, call)
	shared.bytes += call.size()
	shared.callers++
	if len(shared.calls) == maxBatchCalls || shared.bytes >= maxBatchBytes {
		b.open = nil
		close(shared.full)
	}
	return shared
}

// leave gives up a call's interest in a batch, and reports whether that was in time to keep the
// call from being sent. The last caller to leave cancels the batch.
func (b *batcher) leave(shared *batch, call *batchedCall) (removed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	shared.callers--
	if shared.callers == 0 {
		shared.cancel()
	}
	if b.open != shared {
		return false
	}

	shared.calls = slices.DeleteFunc(shared.calls, func(other *batchedCall) bool { return other == call })
	shared.bytes -= call.size()
	if shared.callers == 0 {
		b.open = nil
	}
	return true
}

// run lets a batch fill up while the previous one is in flight, then closes and sends it.
func (b *batcher) run(ctx context.Context, c *Client, shared *batch, previous <-chan struct{}) {
	defer close(shared.done)

	if previous != nil {
		select {
		case <-previous:
		case <-shared.full:
		case <-time.After(b.delay):
		case <-ctx.Done():
		}
	}
	runtime.Gosched() // let callers that are ready to run join first

	b.mu.Lock()
	if b.open == shared {
		b.open = nil
	}
	b.mu.Unlock()

	if ctx.Err() == nil {
		b.attempt(ctx, c, shared)
	}
}

// attempt sends a closed batch once, and stores the result in each call.
func (b *batcher) attempt(ctx context.Context, c *Client, shared *batch) {
	r := b.format.combine(shared.calls)
	r.transport = c.transport
	r.progressLimit = maxProgressLimit
	for _, call := range shared.calls {
		if call.deadline.After(r.deadline) {
			r.deadline = call.deadline
		}
	}

	resp, err := c.attempt(ctx, c.urls[shared.server], r)
	switch {
	case err == nil:
		if err = b.format.split(resp, shared.calls); err == nil {
			c.rotation.recordServed(shared.server, false)
			return
		}
	case !isRetryable(resp.status) && !mayHaveExecuted(resp):
		return // each call might be accepted on its own
	}

	// A non-retryable status for the batch must not fail its calls, so treat it as no response.
	if !isRetryable(resp.status) {
		resp = response{delivery: resp.delivery}
	}
	for _, call := range shared.calls {
		call.resp, call.err = resp, err
	}
}
