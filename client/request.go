package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"
)

// DESIGN.md explains these limits.
const (
	maxWait         = 3 * time.Second        // of one read that waits for a change
	minSilence      = 100 * time.Millisecond // the least time without a byte after which an attempt fails
	maxSilence      = 5 * time.Second        // the most time for that, in a first attempt
	endlessSilence  = 3 * time.Second        // that time for an endless request, after its wait
	suspectSilence  = time.Second            // an attempt that its caller ends after this time counts as failed
	maxWriteRetry   = 5 * time.Minute        // half of the default idempotency-window
	firstPause      = 10 * time.Millisecond
	pausesPerLimit  = 10              // the longest pause between attempts is this part of the limit for silence
	warningInterval = 5 * time.Second // between the warnings about an outage, and before the first one
)

type request struct {
	path           string // with the query
	body           []byte // JSON; nil for a GET
	isWrite        bool
	idempotencyKey string        // the same for all attempts; may be empty
	ifNoneMatch    uint64        // an ETag, or 0
	wait           time.Duration // how long the server may wait for a change
	deadline       time.Time     // of all attempts; zero: after the client's timeout
	isEndless      bool          // the request has no deadline, and is repeated until its context ends
	silence        time.Duration // an upper limit for the silence of the first attempt; 0: maxSilence
}

type response struct {
	status      int  // 0 if no complete response has arrived
	isSent      bool // the request may have left this process
	isWithdrawn bool // the response has arrived after a withdrawal
	header      http.Header
	body        []byte
}

// call sends a request, and decodes the JSON of its response into result.
func (c *Client) call(ctx context.Context, r request, result any) error {
	resp, err := c.send(ctx, r)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(resp.body, result); err != nil {
		return unexpected("no JSON")
	}
	return nil
}

// withLimits returns r with the deadline and the silence that it has if it begins now. The first
// attempt gets a third of the time, so that a server that hangs leaves time for another one.
func (c *Client) withLimits(ctx context.Context, r request, now time.Time) request {
	if r.isEndless {
		r.silence = endlessSilence
		return r
	}
	if r.deadline.IsZero() {
		r.deadline = now.Add(c.timeout)
	}
	available := r.deadline.Sub(now) - r.wait
	if end, ok := ctx.Deadline(); ok && r.wait == 0 {
		available = min(available, end.Sub(now))
	}
	r.silence = max(min(cmp.Or(r.silence, maxSilence), available/3), minSilence)
	return r
}

// send repeats a request at one server after the other, until one decides it. Each status but 200
// and 304 is an error.
func (c *Client) send(ctx context.Context, r request) (response, error) {
	began := time.Now()
	r = c.withLimits(ctx, r, began)
	maxPause := r.silence / pausesPerLimit
	minTime := maxPause // of a further attempt
	warned := began
	untrusted := 0 // attempts in a row that have met a bad certificate
	hasAskedAgain := false
	var history failures
	for pause := firstPause; ctx.Err() == nil; pause = min(2*pause, maxPause) {
		i := c.current.Load()
		sent := time.Now()
		resp, err := c.attempt(ctx, c.urls[i], r)
		if err == nil {
			return resp, nil
		}
		err = fmt.Errorf("%s: %w", c.urls[i], err)
		history.add(r, resp, err)
		untrusted++
		if !errors.As(err, new(*tls.CertificateVerificationError)) {
			untrusted = 0
		}
		if !isRetried(resp.status) || untrusted == len(c.urls) {
			if history.doubt == nil || settlesWrite(resp) {
				return resp, err
			}
			// A series stores the refusal by the quota, and one more attempt shows whether it has.
			if resp.status != http.StatusInsufficientStorage || hasAskedAgain {
				break
			}
			hasAskedAgain = true
		}
		if !isCutShort(ctx, r, time.Since(sent)) {
			c.leave(i, resp)
		}
		if errors.Is(err, errSilent) || resp.isWithdrawn {
			r.silence *= 2 // the cluster may only be slow
		}
		if resp.isWithdrawn {
			minTime = max(minTime, 2*minWithdrawLead) // the next attempt may have to be withdrawn too
		}
		if r.isEndless {
			r.silence = min(r.silence, 2*maxSilence)
			warn(ctx, &warned, err)
		}
		if !pauseBeforeRetry(ctx, r, pause, minTime) {
			break
		}
		// The wall clock goes on while the host sleeps.
		if mayBeForgotten := r.isWrite && time.Since(began.Round(0)) > maxWriteRetry; mayBeForgotten {
			break
		}
	}
	if r.isEndless {
		return response{}, ctx.Err()
	}
	return response{}, history.unavailable(ctx)
}

// isCutShort reports whether the caller has ended an attempt that has lasted for some time, before its
// server was late. After a deadline, or a cancellation that took a while, the server may hang.
func isCutShort(ctx context.Context, r request, lasted time.Duration) bool {
	if r.wait > 0 {
		return ctx.Err() != nil && lasted < r.wait+suspectSilence
	}
	return errors.Is(ctx.Err(), context.Canceled) && lasted < suspectSilence
}

// leave moves the client from the server at a position to the next one, after a failed attempt.
func (c *Client) leave(position int64, resp response) {
	c.current.CompareAndSwap(position, (position+1)%int64(len(c.urls)))
	// What has broken one connection, such as a NAT that has lost its table, has broken the idle ones too.
	if pool, ok := c.transport.(interface{ CloseIdleConnections() }); ok && resp.status == 0 {
		pool.CloseIdleConnections()
	}
}

// pauseBeforeRetry pauses, and reports whether another attempt would have at least minTime. If not, it
// waits for the end of the request. An attempt that is cut off at once would only turn a write that was
// refused into one with an unknown outcome.
func pauseBeforeRetry(ctx context.Context, r request, pause, minTime time.Duration) bool {
	if r.isEndless {
		return sleep(ctx, pause)
	}
	end, hasEnd := ctx.Deadline()
	endsFirst := hasEnd && !end.After(r.deadline)
	switch {
	case endsFirst && time.Until(end) < pause+minTime:
		<-ctx.Done()
		return false
	case time.Until(r.deadline) < pause+minTime:
		sleep(ctx, time.Until(r.deadline))
		return false
	}
	return sleep(ctx, pause)
}

// failures remembers the failed attempts of a request.
type failures struct {
	last  error
	doubt error // of the last attempt that may have executed the write; nil if none may have
}

func (f *failures) add(r request, resp response, err error) {
	f.last = err
	if r.isWrite && mayHaveExecuted(resp) {
		f.doubt = err
	}
}

// unavailable returns the error of a request that no server has decided.
func (f *failures) unavailable(ctx context.Context) error {
	cause := cmp.Or(f.doubt, f.last, ctx.Err())
	// The message of a later refusal would say that the write was not executed, so only its code is shown.
	if later, ok := errors.AsType[*Error](f.last); ok && f.doubt != nil && f.doubt != f.last {
		cause = fmt.Errorf("%w; a retry got status %d %s", cause, later.Status, later.Code)
	}
	if ctx.Err() != nil && !errors.Is(cause, ctx.Err()) {
		cause = fmt.Errorf("%w, after %w", ctx.Err(), cause)
	}
	if f.doubt != nil {
		return fmt.Errorf("%w, and %w: %w", ErrUnavailable, ErrOutcomeUnknown, cause)
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, cause)
}

// isRetried reports whether another attempt can get a better response than one with this status.
// Proxies report their own trouble with 408, 429, 500 and further statuses from 520 on.
func isRetried(status int) bool {
	switch status {
	case 0, http.StatusRequestTimeout, http.StatusTooManyRequests:
		return true
	case http.StatusNotImplemented, http.StatusHTTPVersionNotSupported, http.StatusInsufficientStorage:
		return false
	}
	return status >= http.StatusInternalServerError
}

// mayHaveExecuted reports whether an attempt that has failed may have executed its write.
func mayHaveExecuted(resp response) bool {
	if resp.status == 0 {
		return resp.isSent
	}
	if outcome := resp.header.Get("Dengine-Outcome"); outcome != "" {
		return outcome != "not-applied"
	}
	return resp.status >= http.StatusInternalServerError
}

// settlesWrite reports whether a refusal also holds for earlier attempts of the same write: the cluster
// has stored it under the Idempotency-Key, or the write itself is invalid. For example, a 401 does not,
// because the token may have expired in between.
func settlesWrite(resp response) bool {
	isReplayed := resp.header.Get("Idempotency-Replayed") == "true"
	isStored := isReplayed || resp.status == http.StatusConflict || resp.status == http.StatusPreconditionFailed
	return isStored || refusal(resp).Code == "bad_request"
}

// warn logs an outage that a call outlasts, unless less than warningInterval has passed since last.
func warn(ctx context.Context, last *time.Time, err error) {
	if ctx.Err() == nil && time.Since(*last) >= warningInterval {
		*last = time.Now()
		slog.WarnContext(ctx, "a request to dengine has failed, trying again", "error", err)
	}
}

// sleep waits for a duration, and reports whether ctx is still alive.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
