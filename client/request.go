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
	maxWait         = 3 * time.Second        // duration of one long poll
	minSilence      = 100 * time.Millisecond // lower bound on how long an attempt may go without progress
	maxSilence      = 5 * time.Second        // upper bound on the same, for a first attempt
	endlessSilence  = 3 * time.Second        // the same limit for an endless request, on top of its wait
	maxWriteRetry   = 5 * time.Minute        // half of the default idempotency-window
	firstPause      = 10 * time.Millisecond
	pausesPerLimit  = 10              // pauses between attempts are capped at the silence limit divided by this
	warningInterval = 5 * time.Second // between the warnings about an outage, and before the first one
)

type request struct {
	method         string // defaults to GET
	path           string // with the query
	body           string // JSON for a POST
	isWrite        bool
	idempotencyKey string            // the same for all attempts; may be empty
	ifNoneMatch    uint64            // an ETag, or 0
	wait           time.Duration     // how long the server may wait for a change
	deadline       time.Time         // for all attempts; if zero, the client's timeout applies
	isEndless      bool              // the request has no deadline and is retried until its context is done
	maxSilence     time.Duration     // caps the first attempt's silence; defaults to maxSilence
	silence        time.Duration     // how long the next attempt may go without progress
	transport      http.RoundTripper // for the next attempt
}

type response struct {
	delivery
	status int // 0 if no complete response has arrived
	header http.Header
	body   []byte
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

// withLimits returns r with the limits that apply if it starts now. The first attempt gets half
// of the time: enough for either of the two round trips that a new connection needs, while a server
// that hangs still leaves time for another one.
func (c *Client) withLimits(ctx context.Context, r request) request {
	if r.isEndless {
		r.silence = endlessSilence
		return r
	}
	if r.deadline.IsZero() {
		r.deadline = time.Now().Add(c.timeout)
	}
	if end, ok := ctx.Deadline(); ok && r.wait == 0 && end.Before(r.deadline) {
		r.deadline = end
	}
	r.maxSilence = cmp.Or(r.maxSilence, maxSilence)
	r.silence = min(max((time.Until(r.deadline)-r.wait)/2, minSilence), r.maxSilence)
	return r
}

// send tries each server in turn until one gives a definitive response. Any status other than 200 or
// 304 is an error.
func (c *Client) send(ctx context.Context, r request) (response, error) {
	began := time.Now()
	r = c.withLimits(ctx, r)
	maxPause := r.silence / pausesPerLimit
	minTime := maxPause // the least time that makes another attempt worthwhile
	warned := began
	untrusted := 0 // attempts in a row that have met a bad certificate
	hasAskedAgain := false
	var last, doubt error // of the last attempt, and of the last one that may have executed the write
	r.transport = c.transport
	i := c.rotation.first()
	for pause := firstPause; ctx.Err() == nil; pause = min(2*pause, maxPause) {
		resp, err := c.attempt(ctx, c.urls[i], r)
		if !isRetried(resp.status) {
			c.rotation.served(i, last != nil)
		}
		if err == nil {
			return resp, nil
		}
		err = fmt.Errorf("%s: %w", c.urls[i], err)
		if errors.As(err, new(*tls.CertificateVerificationError)) {
			err = fmt.Errorf("%w; for a private CA, set DENGINE_CERTS to the directory that contains its ca.crt", err)
			untrusted++
		} else {
			untrusted = 0
		}
		last = err
		if r.isWrite && mayHaveExecuted(resp) {
			doubt = err
		}
		if !isRetried(resp.status) || untrusted == len(c.urls) {
			if doubt == nil || settlesWrite(resp) {
				return resp, err
			}
			// In a series, a quota rejection is stored, so one more attempt shows whether it is final.
			if resp.status != http.StatusInsufficientStorage || hasAskedAgain {
				break
			}
			hasAskedAgain = true
		}
		// Running out of time may be the caller's fault, so on its own it only moves this call.
		ranOutOfTime := errors.Is(err, errSilent) || resp.isWithdrawn || ctx.Err() != nil
		hasMoved := c.rotation.failed(i, ranOutOfTime, resp.silentSince)
		i = (i + 1) % len(c.urls)
		// What has broken one connection, such as a NAT that has lost its table, has broken the idle ones too.
		r.transport = c.transport
		if pool, ok := c.transport.(interface{ CloseIdleConnections() }); ok && hasMoved && resp.status == 0 {
			pool.CloseIdleConnections()
		} else if resp.status == 0 {
			r.transport = c.unpooled
		}
		if ranOutOfTime {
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
		// The wall clock keeps running while the host sleeps.
		if mayBeForgotten := r.isWrite && time.Since(began.Round(0)) > maxWriteRetry; mayBeForgotten {
			break
		}
	}
	if r.isEndless {
		return response{}, ctx.Err()
	}
	return response{}, unavailable(ctx, last, doubt)
}

// pauseBeforeRetry pauses, and reports whether another attempt would have at least minTime. If not, it
// waits for the deadline. An attempt that is cut off immediately would only turn a write that was
// refused into one with an unknown outcome.
func pauseBeforeRetry(ctx context.Context, r request, pause, minTime time.Duration) bool {
	if r.isEndless {
		return sleep(ctx, pause)
	}
	sleep(ctx, min(pause, time.Until(r.deadline)))
	if time.Until(r.deadline) >= minTime { // checked afterwards, because a busy machine oversleeps
		return ctx.Err() == nil
	}
	if end, ok := ctx.Deadline(); ok && !end.After(r.deadline) {
		<-ctx.Done()
	}
	sleep(ctx, time.Until(r.deadline))
	return false
}

// unavailable returns the error for a request that got no definitive response.
func unavailable(ctx context.Context, last, doubt error) error {
	cause := cmp.Or(doubt, last, ctx.Err())
	// The message of a later refusal would say that the write was not executed, so only its code is shown.
	if later, ok := errors.AsType[*Error](last); ok && doubt != nil && doubt != last {
		cause = fmt.Errorf("%w; a retry got status %d %s", cause, later.Status, later.Code)
	}
	if ctx.Err() != nil && !errors.Is(cause, ctx.Err()) {
		cause = fmt.Errorf("%w, after %w", ctx.Err(), cause)
	}
	if doubt != nil {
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
		return !resp.isUnsent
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

// warn logs that a call is retrying through an outage, unless less than warningInterval has passed
// since last.
func warn(ctx context.Context, last *time.Time, err error) {
	if ctx.Err() == nil && time.Since(*last) >= warningInterval {
		*last = time.Now()
		slog.WarnContext(ctx, "dengine request failed, retrying", "error", err)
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
