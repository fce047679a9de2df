// Package noretry provides an HTTP client that never retries and that classifies the outcome of
// each write. Load generators and history checkers need to see every failure, but net/http retries
// some requests automatically.
package noretry

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/network/sock"
	"github.com/dengine/dengine/internal/protocol"
)

// idleTimeout is how long an idle connection remains eligible for reuse. It is shorter than the
// servers' idle timeouts.
const idleTimeout = 3 * time.Second

// connectTimeout limits each dial. The kernel retransmits from the same source port, so NAT keeps
// picking the same server even if that server is gone.
const connectTimeout = 10 * time.Second

// Client sends HTTP/1.1 requests to a single address, reusing idle connections. It is safe for
// concurrent use.
type Client struct {
	Addr    string        // host:port
	Timeout time.Duration // applies separately to the dial and to each round trip
	TLS     *tls.Config   // if nil, connections are not encrypted
	Token   string        // optional bearer token

	// Spread, if not zero, is how many connections to keep ready for a burst of concurrent requests.
	// The first requests each open one, and later requests use them in turn so that none expires.
	Spread int

	requests atomic.Int64
	mu       sync.Mutex
	idle     []*conn // most recently used last
}

type conn struct {
	net.Conn
	tcp      net.Conn // underlying connection, below any TLS layer
	reader   *bufio.Reader
	lastUsed time.Time // when the last request completed
}

// ErrNotSent is returned when no connection could be established, so no part of the request was
// sent.
var ErrNotSent = errors.New("no connection")

// Do sends a request without retrying and returns the response. headers is a list of alternating
// names and values. If Do returns any error other than ErrNotSent, the server may still have
// executed the request.
func (c *Client) Do(method, path string, body []byte, headers ...string) (Response, error) {
	cn, err := c.getConn()
	if err != nil {
		return Response{}, fmt.Errorf("%w: %w", ErrNotSent, err)
	}

	resp, reusable, err := cn.roundTrip(c, method, path, body, headers)
	if err != nil || !reusable {
		cn.Close()
		return resp, err
	}

	cn.lastUsed = time.Now()
	c.mu.Lock()
	c.idle = append(c.idle, cn)
	c.mu.Unlock()
	return resp, nil
}

// getConn returns a usable idle connection, or dials a new one.
func (c *Client) getConn() (*conn, error) {
	if c.requests.Add(1) <= int64(c.Spread) {
		return c.dial()
	}

	for cn := c.popIdle(); cn != nil; cn = c.popIdle() {
		// Skip connections that the server has closed, since using one would cause a spurious
		// failure.
		if time.Since(cn.lastUsed) < idleTimeout && !sock.IsClosed(cn.tcp) {
			return cn, nil
		}
		cn.Close()
	}
	return c.dial()
}

func (c *Client) dial() (*conn, error) {
	tcp, err := net.DialTimeout("tcp", c.Addr, min(c.Timeout, connectTimeout))
	if err != nil {
		return nil, err
	}

	cn := &conn{Conn: tcp, tcp: tcp}
	if c.TLS != nil {
		t := tls.Client(tcp, c.TLS)
		_ = t.SetDeadline(time.Now().Add(c.Timeout)) // Handshake will report any error
		if err := t.Handshake(); err != nil {
			tcp.Close()
			return nil, err
		}
		cn.Conn = t
	}
	cn.reader = bufio.NewReader(cn)
	return cn, nil
}

// popIdle removes and returns the idle connection to use next, or nil if there is none.
func (c *Client) popIdle() *conn {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.idle) == 0 {
		return nil
	}
	if c.Spread > 0 {
		cn := c.idle[0]
		c.idle = c.idle[1:]
		return cn
	}
	cn := c.idle[len(c.idle)-1]
	c.idle = c.idle[:len(c.idle)-1]
	return cn
}

// Close closes the idle connections. Call it after the last request.
func (c *Client) Close() {
	for cn := c.popIdle(); cn != nil; cn = c.popIdle() {
		cn.Close()
	}
}

// roundTrip sends a request and reads the response. If err is nil, reusable reports whether the
// connection can be kept alive.
func (cn *conn) roundTrip(
	c *Client, method, path string, body []byte, headers []string,
) (r Response, reusable bool, err error) {
	req, err := http.NewRequest(method, "http://"+c.Addr+path, bytes.NewReader(body))
	if err != nil {
		return r, false, err
	}
	for i := 0; i+1 < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	if c.Token != "" {
		req.Header.Set("Authorization", "Bearer "+c.Token)
	}

	_ = cn.SetDeadline(time.Now().Add(c.Timeout)) // Write will report any error
	if err := req.Write(cn); err != nil {
		return r, false, err
	}
	resp, err := http.ReadResponse(cn.reader, req)
	if err != nil {
		return r, false, err
	}
	defer resp.Body.Close()

	r = Response{
		Status:      resp.StatusCode,
		ContentType: resp.Header.Get("Content-Type"),
		Outcome:     resp.Header.Get(protocol.HeaderOutcome),
		ETag:        resp.Header.Get("Etag"),
		ID:          resp.Header.Get("X-Request-Id"),
		Replayed:    resp.Header.Get(protocol.HeaderReplayed) == "true",
	}
	r.Writes, _ = strconv.ParseUint(resp.Header.Get(protocol.HeaderWrites), 10, 64) // 0 if the header is missing
	r.Body, err = io.ReadAll(resp.Body)
	return r, !resp.Close, err
}

// Response holds the parts of an HTTP response that are of interest to load generators.
type Response struct {
	Status      int
	ContentType string
	Outcome     string // Dengine-Outcome header
	ETag        string
	Writes      uint64 // number of writes to the key, from the Dengine-Writes header
	ID          string // X-Request-Id header; also appears in the balancer's access log
	Replayed    bool   // the write was a duplicate, according to the Idempotency-Replayed header
	Body        []byte
}

// OK reports whether the status is 2xx.
func (r Response) OK() bool { return r.Status >= 200 && r.Status < 300 }

// Code returns the error code from the response's JSON body, or "no code" if there is none.
func (r Response) Code() string {
	code := protocol.ParseProblem(r.Body).Code
	if r.ContentType != "application/json" || code == "" {
		return "no code"
	}
	return code
}

// Outcome describes what the client knows about the fate of a write.
type Outcome byte

// The possible outcomes of a write.
const (
	Pending    Outcome = iota // no response yet
	Acked                     // acknowledged with a 2xx status, so executed exactly once
	Unknown                   // may have been executed, or may still be, but at most once
	NotApplied                // never sent, or reported as not applied in Dengine-Outcome
)

// Classify returns the outcome of a write, given the results of Client.Do.
func Classify(r Response, err error) Outcome {
	switch {
	case err == nil && r.OK():
		return Acked
	case err == nil && r.Outcome == string(protocol.NotApplied), errors.Is(err, ErrNotSent):
		return NotApplied
	default:
		return Unknown
	}
}

// Reason returns a short description of why a request failed. It omits addresses so that failures
// can be grouped by reason.
func Reason(r Response, err error) string {
	switch {
	case err == nil:
		return strings.TrimSuffix(fmt.Sprintf("%d %s %s", r.Status, r.Code(), r.Outcome), " ")
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "no response in time"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "connection closed without a response"
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno.Error()
	}
	return err.Error()
}
