package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strconv"
	"sync/atomic"
	"time"
)

const (
	// connectTimeout ends a dial or a TLS handshake, which net/http continues after their request has
	// ended.
	connectTimeout = 10 * time.Second
	// addressDelay is the head start of one address of a name over the next (RFC 8305, section 5).
	addressDelay = 250 * time.Millisecond
)

var errSilent = errors.New("no response in time")

// newTransport returns the transport behind the default writePool. Its idle connections end by
// themselves, so a Client needs no Close.
func newTransport() *http.Transport {
	return &http.Transport{
		DialContext:         dial,
		TLSHandshakeTimeout: connectTimeout,
		MaxIdleConnsPerHost: 1024,
		IdleConnTimeout:     30 * time.Second,
	}
}

// dial connects to the address of a host that responds first. Package net would spend seconds on each
// dead address, which is more than an attempt has.
func dial(ctx context.Context, network, hostPort string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	host, port, err := net.SplitHostPort(hostPort)
	if err != nil {
		return nil, err
	}
	addresses, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return nil, err
	}
	for i, ip := range addresses {
		addresses[i] = net.JoinHostPort(ip, port)
	}
	return dialFirst(ctx, network, addresses)
}

// dialFirst dials each address once the previous one has failed or has had addressDelay, and returns
// the first connection, or else the first error. The other dials end with ctx.
func dialFirst(ctx context.Context, network string, addresses []string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	results := make(chan result)
	returned := make(chan struct{})
	defer close(returned)
	dialOne := func(address string) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		select {
		case results <- result{conn, err}:
		case <-returned:
			if err == nil {
				conn.Close()
			}
		}
	}
	var firstErr error
	for started, failed := 0, 0; failed < len(addresses); {
		var next <-chan time.Time
		if started < len(addresses) {
			go dialOne(addresses[started])
			started++
			next = time.After(addressDelay)
		}
		select {
		case <-next:
		case r := <-results:
			if r.err == nil {
				return r.conn, nil
			}
			firstErr = cmp.Or(firstErr, r.err)
			failed++
		}
	}
	return nil, firstErr
}

// attempt sends a request once. It fails at the request's deadline, or if no byte arrives for the
// request's silence.
func (c *Client) attempt(ctx context.Context, server string, r request) (response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	limit := r.limit(r.wait + r.silence)
	watchdog := time.AfterFunc(limit, func() { cancel(errSilent) })
	defer watchdog.Stop()
	w := newWithdrawal(ctx, limit)
	var isConnecting atomic.Bool // stays false with a transport that reports nothing
	traced := httptrace.WithClientTrace(context.WithValue(ctx, withdrawalKey{}, w), &httptrace.ClientTrace{
		GetConn: func(string) { isConnecting.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { isConnecting.Store(false) },
	})
	resp, err := c.exchange(traced, server, r, func() { watchdog.Reset(r.limit(r.silence)) })
	if err != nil {
		if context.Cause(ctx) == errSilent || w.isDone {
			err = errSilent
		}
		return response{isSent: !isConnecting.Load()}, err
	}
	resp.isWithdrawn = w.isDone
	if resp.status == http.StatusOK || resp.status == http.StatusNotModified {
		return resp, nil
	}
	return resp, refusal(resp)
}

// limit returns d, or the time until the request's deadline if that is shorter.
func (r *request) limit(d time.Duration) time.Duration {
	if r.isEndless {
		return d
	}
	return min(d, time.Until(r.deadline))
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
	if r.body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if r.idempotencyKey != "" {
		req.Header.Set("Idempotency-Key", r.idempotencyKey)
	}
	if r.ifNoneMatch != 0 {
		req.Header.Set("If-None-Match", `"`+strconv.FormatUint(r.ifNoneMatch, 10)+`"`)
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
	return response{status: resp.StatusCode, isSent: true, header: resp.Header, body: body}, err
}

type progressReader struct {
	from     io.Reader
	progress func()
}

func (r progressReader) Read(p []byte) (int, error) {
	r.progress()
	return r.from.Read(p)
}
