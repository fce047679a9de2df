package client

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// connectTimeout limits a dial or TLS handshake, which net/http continues even after the request is
	// cancelled.
	connectTimeout = 10 * time.Second
	// addressDelay is the head start of one address of a name over the next (RFC 8305, section 5).
	addressDelay = 250 * time.Millisecond
)

// smallBody is the size up to which the progress of a request body is not tracked, because wrapping it
// costs a system call.
const smallBody = 16 << 10

// newTransport returns the default transport. It speaks only HTTP/1.1, so a connection carries one
// request at a time, which withdrawing a write depends on.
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
	ips, err := net.DefaultResolver.LookupIPAddr(ctx, host)
	if err != nil {
		return nil, err
	}
	var addresses []string
	for _, ip := range ips {
		addresses = append(addresses, net.JoinHostPort(ip.String(), port))
	}
	c, err := dialFirst(ctx, network, addresses)
	if err != nil {
		return nil, err
	}
	return &conn{TCPConn: c.(*net.TCPConn)}, nil
}

// conn is a connection of the default transport.
type conn struct {
	*net.TCPConn
	isHalfClosed atomic.Bool // a write was withdrawn on it
}

// dialFirst dials each address once the previous one has failed or has had addressDelay, and returns
// the first connection, or else the first error. The other dials are cancelled with ctx.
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

// attempt sends a request once. It fails at the request's deadline, or when it stops making progress.
func (c *Client) attempt(parent context.Context, server string, r request) (response, error) {
	ctx, cancel := context.WithCancelCause(parent)
	defer cancel(nil)
	w := &watchdog{cancel: cancel, deadline: r.deadline, silence: r.silence, wait: r.wait, canWithdraw: r.idempotencyKey != ""}
	if len(c.urls) == 1 {
		w.silence = max(r.silence, r.maxSilence) // a new connection to the only address leaves nothing else to save time for
	}
	resp, err := c.exchange(httptrace.WithClientTrace(ctx, w.start(r.silence)), server, r, w.progress)
	resp.delivery = w.stop()
	switch {
	case resp.gotStale && resp.isUnsent:
		return c.attempt(parent, server, r) // net/http has now discarded that connection
	case err != nil && (context.Cause(ctx) == errSilent || resp.isWithdrawn):
		return resp, errSilent
	case resp.isWithdrawn && !resp.fromDengine():
		// A proxy mistook the half-close for a disconnect, possibly after forwarding the write.
		return response{delivery: resp.delivery}, errSilent
	case err != nil, resp.status == http.StatusOK, resp.status == http.StatusNotModified:
		return resp, err
	}
	return resp, refusal(resp)
}

// exchange sends a request and reads the response. It calls progress as the bodies are transferred.
func (c *Client) exchange(ctx context.Context, server string, r request, progress func()) (response, error) {
	req, err := http.NewRequestWithContext(ctx, r.method, server+r.path, strings.NewReader(r.body))
	if err != nil {
		return response{}, err
	}
	req.GetBody = nil // otherwise net/http resends a write, and hides that it was sent
	if len(r.body) > smallBody {
		req.Body = io.NopCloser(progressReader{req.Body, progress})
	}
	if r.method == http.MethodPost {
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
	resp, err := r.transport.RoundTrip(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(progressReader{resp.Body, progress})
	if err != nil {
		return response{}, err
	}
	return response{status: resp.StatusCode, header: resp.Header, etag: resp.Header.Get("Etag"), body: body}, nil
}

type progressReader struct {
	from     io.Reader
	progress func()
}

func (r progressReader) Read(p []byte) (int, error) {
	r.progress()
	return r.from.Read(p)
}
