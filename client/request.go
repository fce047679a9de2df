package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

const (
	maxWait        = 20 * time.Second // of one read that waits for a change
	silenceLimit   = 5 * time.Second  // after this time without a byte, an attempt has failed
	maxWriteRetry  = 5 * time.Minute  // half of the default idempotency-window
	firstPause     = 10 * time.Millisecond
	pausesPerLimit = 10 // the longest pause between attempts is this part of the limit for silence
)

var errSilent = errors.New("no response in time")

type request struct {
	path    string // with the query
	body    []byte // JSON; nil for a GET
	header  http.Header
	isWrite bool
	wait    time.Duration // how long the server may wait for a change
	silence time.Duration // 0: silenceLimit
}

type response struct {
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

// unexpected returns the error for a response that dengine would not send.
func unexpected(fault string) error {
	return fmt.Errorf("the response has %s, so the server may not be dengine: check the url", fault)
}

// send repeats a request at one server after the other, until one decides it. Each status but 200
// and 304 is an error.
func (c *Client) send(ctx context.Context, r request) (response, error) {
	r.silence = cmp.Or(r.silence, silenceLimit)
	maxPause := r.silence / pausesPerLimit
	began := time.Now().Round(0) // by the wall clock, which goes on while the host sleeps
	var deadline time.Time
	isInDoubt := false // an attempt may have executed the write
	untrusted := 0     // attempts in a row that have met a bad certificate
	for pause := firstPause; ; pause = min(2*pause, maxPause) {
		i := c.current.Load()
		resp, err := c.attempt(ctx, c.urls[i], r)
		if err == nil {
			return resp, nil
		}
		err = fmt.Errorf("%s: %w", c.urls[i], err)
		untrusted++
		if !errors.As(err, new(*tls.CertificateVerificationError)) {
			untrusted = 0
		}
		if r.isWrite && mayHaveExecuted(resp, err) {
			isInDoubt = true
		}
		if !isRetried(resp.status) || untrusted == len(c.urls) {
			if isInDoubt && !settlesWrite(resp) {
				return resp, unavailable(err, true)
			}
			return resp, err
		}
		if errors.Is(err, errSilent) {
			r.silence *= 2 // the cluster may only be slow
		}
		if !errors.Is(ctx.Err(), context.Canceled) { // after a deadline, the server may hang
			c.current.CompareAndSwap(i, (i+1)%int64(len(c.urls)))
		}
		if deadline.IsZero() {
			deadline = time.Now().Add(c.timeout)
		}
		if !sleep(ctx, pause) {
			if !errors.Is(err, ctx.Err()) {
				err = fmt.Errorf("%w, after %w", ctx.Err(), err)
			}
			return resp, unavailable(err, isInDoubt)
		}
		mayBeForgotten := r.isWrite && time.Since(began) > maxWriteRetry // as after a pause of this process
		if time.Now().After(deadline) || mayBeForgotten {
			return resp, unavailable(err, isInDoubt)
		}
	}
}

func unavailable(cause error, isInDoubt bool) error {
	if isInDoubt {
		return fmt.Errorf("%w, and the outcome is unknown: %w", ErrUnavailable, cause)
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, cause)
}

func isRetried(status int) bool {
	switch status {
	case 0, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return false
}

// mayHaveExecuted reports whether an attempt that has failed may have executed its write.
func mayHaveExecuted(resp response, err error) bool {
	if resp.status != 0 {
		return resp.status >= http.StatusInternalServerError && resp.header.Get("Dengine-Outcome") != "not-applied"
	}
	var failed *net.OpError
	if errors.As(err, &failed) && failed.Op == "dial" {
		return false
	}
	return !errors.As(err, new(*tls.CertificateVerificationError))
}

// settlesWrite reports whether a refusal also holds for earlier attempts of the same write: the cluster
// has stored it under the Idempotency-Key, or the write itself is invalid. For example, a 401 does not,
// because the token may have expired in between. After a 507, an earlier attempt can still find room.
func settlesWrite(resp response) bool {
	isStored := resp.status == http.StatusConflict || resp.status == http.StatusPreconditionFailed
	return isStored || refusal(resp).Code == "bad_request"
}

// sleep waits for a duration, and reports whether ctx is still alive.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// attempt sends a request once. A response may take any time, as long as its bytes keep arriving.
func (c *Client) attempt(ctx context.Context, server string, r request) (response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(r.wait+r.silence, func() { cancel(errSilent) })
	defer watchdog.Stop()
	resp, err := c.exchange(ctx, server, r, func() { watchdog.Reset(r.silence) })
	switch {
	case err != nil && context.Cause(ctx) == errSilent:
		return response{}, errSilent
	case err != nil:
		return response{}, err
	case resp.status == http.StatusOK || resp.status == http.StatusNotModified:
		return resp, nil
	}
	return resp, refusal(resp)
}

// exchange sends a request and reads the response. It calls progress before it waits for more of
// the body.
func (c *Client) exchange(ctx context.Context, server string, r request, progress func()) (response, error) {
	method := http.MethodGet
	if r.body != nil {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(ctx, method, server+r.path, bytes.NewReader(r.body))
	if err != nil {
		return response{}, err
	}
	req.GetBody = nil // otherwise net/http repeats a write, and hides that it was sent
	if r.header != nil {
		req.Header = r.header.Clone()
	}
	if r.body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.transport.RoundTrip(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(progressReader{resp.Body, progress})
	return response{resp.StatusCode, resp.Header, body}, err
}

type progressReader struct {
	from     io.Reader
	progress func()
}

func (r progressReader) Read(p []byte) (int, error) {
	r.progress()
	return r.from.Read(p)
}

// refusal returns the error in a response.
func refusal(resp response) Error {
	var problem struct {
		Error, Message string
		Failed         []wireItem
	}
	_ = json.Unmarshal(resp.body, &problem) // the errors of a proxy are not JSON
	message := cmp.Or(problem.Message, fmt.Sprintf("%d %s", resp.status, http.StatusText(resp.status)))
	for _, check := range problem.Failed[:min(len(problem.Failed), 3)] {
		message += fmt.Sprintf(" (key %.100q)", check.item().Key)
	}
	return Error{Status: resp.status, Code: problem.Error, Message: message}
}
