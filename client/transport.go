package client

import (
	"bytes"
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

	"github.com/dengine/dengine/internal/protocol/kvbinary"
)

const (
	// connectTimeout limits a dial or TLS handshake, which net/http continues even after the request is
	// cancelled.
	connectTimeout = 10 * time.Second

	// dialStagger is the delay between dials to a host's IP addresses (RFC 8305, section 5).
	dialStagger = 250 * time.Millisecond
)

// maxUntrackedBody is the size of the largest request body that is sent without tracking progress.
// Wrapping the body costs an extra system call.
const maxUntrackedBody = 16 << 10

// newTransport returns the default transport. It only speaks HTTP/1.1, because withdrawing a write
// requires a connection that carries one request at a time.
func newTransport() *http.Transport {
	return &http.Transport{
		DialContext:         dial,
		TLSHandshakeTimeout: connectTimeout,
		MaxIdleConnsPerHost: 1024,
		IdleConnTimeout:     30 * time.Second,
	}
}

// dial connects to whichever of the host's IP addresses responds first. net.Dialer would spend
// several seconds on each dead address, by which time the attempt would have timed out.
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

// conn is the connection type used by the default transport.
type conn struct {
	*net.TCPConn
	halfClosed atomic.Bool // set when a write is withdrawn
}

// dialFirst dials the addresses in parallel and returns the first connection established, or the
// first error if they all fail. Each dial starts when the previous one fails or after dialStagger.
// The caller should cancel ctx to abort the remaining dials.
func dialFirst(ctx context.Context, network string, addresses []string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	results := make(chan result)
	done := make(chan struct{})
	defer close(done)

	dialOne := func(address string) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		select {
		case results <- result{conn, err}:
		case <-done:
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
			next = time.After(dialStagger)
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

	w := &watchdog{
		cancel:        cancel,
		deadline:      r.deadline,
		progressLimit: r.progressLimit,
		wait:          r.wait,
		canWithdraw:   r.idempotencyKey != "",
	}
	if len(c.urls) == 1 {
		// There is no other address to fail over to, so give a new connection the full limit.
		w.progressLimit = max(r.progressLimit, r.progressLimitCap)
	}

	trace := w.start(r.progressLimit)
	if r.onStart != nil {
		r.onStart(w)
	}

	known := c.origins.last.Load()
	if len(c.urls) > 1 {
		r.ifOrigin = known.requiredAt(server)
	}
	if read := r.readEvents; read != nil && r.ifOrigin != "" {
		r.readEvents = func(header http.Header, body io.Reader) error {
			c.origins.record(known, server, response{status: http.StatusOK, header: header})
			return read(header, body)
		}
	}

	resp, err := c.roundTrip(httptrace.WithClientTrace(ctx, trace), server, r, w.progress)
	resp.delivery = w.stop()
	if isWrongOrigin(resp) {
		resp.status = http.StatusServiceUnavailable // it says only that this address is of no use
	} else if r.ifOrigin != "" {
		c.origins.record(known, server, resp)
	}

	switch {
	case resp.staleConn && resp.unsent:
		return c.attempt(parent, server, r) // net/http has discarded the stale connection
	case err != nil && (context.Cause(ctx) == errAttemptTimeout || resp.withdrawn):
		return resp, errAttemptTimeout
	case err != nil && parent.Err() != nil:
		// net/http returns the context's cause, which may be another call's error, as in an errgroup.
		return resp, parent.Err()
	case resp.withdrawn && !resp.fromDengine():
		// A proxy mistook the half-close for a disconnect, possibly after forwarding the write.
		return response{delivery: resp.delivery}, errAttemptTimeout
	case err != nil, resp.status == http.StatusOK, resp.status == http.StatusNotModified:
		return resp, err
	}
	return resp, parseError(resp)
}

// maxReservedBody limits the memory that a response gets on the strength of its Content-Length.
const maxReservedBody = 2 << 20

// roundTrip sends a request and reads the whole response, calling progress as the bodies are
// transferred.
func (c *Client) roundTrip(ctx context.Context, server string, r request, progress func()) (response, error) {
	req, err := http.NewRequestWithContext(ctx, r.method, server+r.path, strings.NewReader(r.body))
	if err != nil {
		return response{}, err
	}
	req.GetBody = nil // stop net/http from silently resending a write
	if len(r.body) > maxUntrackedBody {
		req.Body = io.NopCloser(progressReader{req.Body, progress})
	}

	if r.isBinary {
		req.Header.Set("Content-Type", kvbinary.MediaType)
	} else if r.method == http.MethodPost {
		req.Header.Set("Content-Type", "application/json")
	}
	if r.readEvents != nil {
		req.Header.Set("Accept", eventStreamType+", "+kvbinary.MediaType+";q=0.9")
	} else if r.wantsPage {
		req.Header.Set("Accept", kvbinary.MediaType)
	}
	if r.idempotencyKey != "" {
		req.Header.Set("Idempotency-Key", r.idempotencyKey)
	}
	if r.ifNoneMatch != 0 {
		req.Header.Set("If-None-Match", `"`+strconv.FormatUint(r.ifNoneMatch, 10)+`"`)
	}
	if r.ifOrigin != "" {
		req.Header.Set("If-Dengine-Origin", r.ifOrigin)
	}
	if token := c.token(); token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}

	resp, err := r.transport.RoundTrip(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()

	source := progressReader{resp.Body, progress}
	if r.readEvents != nil && resp.StatusCode == http.StatusOK && strings.HasPrefix(resp.Header.Get("Content-Type"), eventStreamType) {
		return response{}, r.readEvents(resp.Header, source)
	}

	result := response{status: resp.StatusCode, header: resp.Header, etag: parseETag(resp.Header.Get("Etag"))}
	isBinary := strings.HasPrefix(resp.Header.Get("Content-Type"), kvbinary.MediaType)
	if r.wantsPage && isBinary && resp.StatusCode == http.StatusOK {
		result.page, err = readBinaryPage(source, r.onItem)
	} else {
		var body bytes.Buffer
		body.Grow(int(min(resp.ContentLength, maxReservedBody)) + bytes.MinRead)
		_, err = body.ReadFrom(source)
		result.body = body.Bytes()
	}
	if err != nil {
		return response{}, err
	}
	return result, nil
}

// readBinaryPage decodes a page. Its items go to onItem instead, unless that is nil.
func readBinaryPage(r io.Reader, onItem func(kvbinary.Item[string])) (p *page, err error) {
	p = new(page)
	if onItem == nil {
		onItem = func(it kvbinary.Item[string]) { p.items = append(p.items, pageItem(it)) }
	}
	p.Header, err = kvbinary.ReadPage(r, onItem)
	return p, err
}

// progressReader is an io.Reader that calls progress before each read.
type progressReader struct {
	reader   io.Reader
	progress func()
}

func (r progressReader) Read(p []byte) (int, error) {
	r.progress()
	return r.reader.Read(p)
}
