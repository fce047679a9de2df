package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// closingTurn is how long a call that is closing a series keeps others from doing the same. It may
	// be stuck on a hung server, and be more patient than they are.
	closingTurn = 250 * time.Millisecond

	// maxWriteEstimate caps the time that a write is expected to take, judging by how long closing took.
	// Any longer, and closing has probably waited for a failover.
	maxWriteEstimate = time.Second

	// maxUnsettledKeys is how many keys a series lists before it covers their common prefix instead.
	maxUnsettledKeys = 32

	// maxKeyBytes is the length of the longest key that nodes accept.
	maxKeyBytes = 4 << 10
)

// A keySpan is a key or prefix that a write changes.
type keySpan struct {
	key      string
	isPrefix bool
}

var allKeys = keySpan{isPrefix: true}

func (s keySpan) covers(key string) bool {
	return key == s.key || s.isPrefix && strings.HasPrefix(key, s.key)
}

// overlap reports whether a and b have a key in common.
func overlap(a, b []keySpan) bool {
	for _, x := range a {
		for _, y := range b {
			if x.covers(y.key) || y.covers(x.key) {
				return true
			}
		}
	}
	return false
}

// mergeSpans returns a short list that covers both a and b. It may modify a.
func mergeSpans(a, b []keySpan) []keySpan {
	a = append(a, b...)
	if len(a) <= maxUnsettledKeys {
		return a
	}

	prefix := a[0].key
	for _, s := range a {
		for !strings.HasPrefix(s.key, prefix) {
			prefix = prefix[:len(prefix)-1]
		}
	}
	return []keySpan{{key: prefix, isPrefix: true}}
}

// closeAbandoned makes sure that none of the pending writes can be executed after r, which writes
// keys. It sets r's deadline if it has to wait. See "Abandoned writes" in docs/internals/clients.md.
func (c *Client) closeAbandoned(ctx context.Context, r *request, pending []writeID, keys []keySpan) error {
	if len(pending) == 0 {
		return nil
	}
	start := time.Now()
	r.deadline = c.withTimeouts(ctx, *r).deadline

	for len(pending) > 0 {
		if err := c.closeSome(ctx, *r, pending, keys[0].key); err != nil {
			return fmt.Errorf("not sent, because an earlier write that it must follow is still pending: %w", err)
		}
		pending = slices.DeleteFunc(pending, c.pool.isSettled)
	}

	// If this write were cut short, the next one would have to close its series, and so on forever.
	if time.Until(r.deadline) < min(time.Since(start), maxWriteEstimate) {
		return fmt.Errorf("%w: not sent, because too little time was left after waiting for an earlier write: %w",
			ErrUnavailable, waitForDeadline(ctx, r.deadline))
	}
	return nil
}

// closeSome waits for its turn at the first write's series. It then closes that series, along with
// all the others that no other call is closing.
func (c *Client) closeSome(ctx context.Context, r request, writes []writeID, key string) error {
	timeout := time.NewTimer(time.Until(r.deadline))
	defer timeout.Stop()
	select {
	case writes[0].series.closing <- struct{}{}:
	case <-timeout.C:
		return fmt.Errorf("%w: %w", ErrUnavailable, waitForDeadline(ctx, r.deadline))
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrUnavailable, ctx.Err())
	}

	errs := make([]error, len(writes))
	var wg sync.WaitGroup
	for i, w := range writes {
		if i > 0 && !w.series.closing.tryAcquire() {
			continue
		}
		if c.pool.isSettled(w) {
			<-w.series.closing
			continue
		}

		wg.Go(func() {
			release := w.series.closing.releaseWithin(closingTurn)
			defer release()
			errs[i] = c.closeSeries(ctx, r, w, key)
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// closeSeries stores the number after an abandoned write's. The write that carries it deletes a key
// that does not exist, and starts with key so that the token is allowed to.
func (c *Client) closeSeries(ctx context.Context, later request, abandoned writeID, key string) error {
	next := writeID{abandoned.series, abandoned.number + 1}
	r := request{
		deadline: later.deadline, progressLimitCap: later.progressLimitCap,
		id: next, idempotencyKey: next.newKey(), isNoop: true, batcher: c.writes,
	}

	suffix := " " + rand.Text()
	_, err := c.transact(ctx, r, Delete(key[:min(len(key), maxKeyBytes-len(suffix))]+suffix))
	if err == nil || errors.Is(err, errKeyReused) {
		c.pool.recordStored(next)
	}
	if c.pool.isSettled(abandoned) {
		return nil
	}
	return err
}
