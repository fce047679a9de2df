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
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/network/sock"
	"github.com/dengine/dengine/internal/protocol"
)

// idleTimeout is how long an idle connection can be used again. It is shorter than the idle
// timeouts of the servers.
const idleTimeout = 3 * time.Second

// connectTimeout limits the wait for a connection. The kernel repeats its attempt from the same
// port, so address translation keeps choosing the same server, even one that no longer exists.
const connectTimeout = 10 * time.Second

// Client sends HTTP/1.1 requests to one address, and reuses idle connections. Several goroutines
// can use it at the same time.
type Client struct {
	Addr    string        // host:port
	Timeout time.Duration // for connecting, and for a request with its response
	TLS     *tls.Config   // nil for plain connections
	Token   string        // secret that authorizes the requests; empty: none

	mu   sync.Mutex
	idle []*conn // the most recently used connection is the last
}

type conn struct {
	net.Conn
	tcp  net.Conn // without TLS
	in   *bufio.Reader
	used time.Time // end of the last request
}

// ErrNotSent means that no byte of the request was sent, since there was no connection.
var ErrNotSent = errors.New("no connection")

// Do sends a request once, and returns the response. The headers are name, value, name, value and
// so on. After any error except ErrNotSent, the server may have executed the request.
func (c *Client) Do(method, path string, body []byte, headers ...string) (Response, error) {
	cn, err := c.get()
	if err != nil {
		return Response{}, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	resp, isReusable, err := cn.exchange(c, method, path, body, headers)
	if err != nil || !isReusable {
		cn.Close()
		return resp, err
	}
	cn.used = time.Now()
	c.mu.Lock()
	c.idle = append(c.idle, cn)
	c.mu.Unlock()
	return resp, nil
}

// get returns an idle connection that is still open, or a new one.
func (c *Client) get() (*conn, error) {
	for cn := c.pop(); cn != nil; cn = c.pop() {
		// A request on a connection that the server has closed would look like a failure.
		if time.Since(cn.used) < idleTimeout && !sock.IsClosed(cn.tcp) {
			return cn, nil
		}
		cn.Close()
	}
	tcp, err := net.DialTimeout("tcp", c.Addr, min(c.Timeout, connectTimeout))
	if err != nil {
		return nil, err
	}
	cn := &conn{Conn: tcp, tcp: tcp}
	if c.TLS != nil {
		t := tls.Client(tcp, c.TLS)
		_ = t.SetDeadline(time.Now().Add(c.Timeout)) // if this fails, so does the handshake
		if err := t.Handshake(); err != nil {
			tcp.Close()
			return nil, err
		}
		cn.Conn = t
	}
	cn.in = bufio.NewReader(cn)
	return cn, nil
}

// pop removes and returns the most recently used idle connection, or returns nil.
func (c *Client) pop() *conn {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.idle) == 0 {
		return nil
	}
	cn := c.idle[len(c.idle)-1]
	c.idle = c.idle[:len(c.idle)-1]
	return cn
}

// Close closes the idle connections. Call it after the last request.
func (c *Client) Close() {
	for cn := c.pop(); cn != nil; cn = c.pop() {
		cn.Close()
	}
}

// exchange sends a request and reads the response. isReusable reports whether the connection can be
// used again, unless there is an error.
func (cn *conn) exchange(
	c *Client, method, path string, body []byte, headers []string,
) (r Response, isReusable bool, err error) {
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
	_ = cn.SetDeadline(time.Now().Add(c.Timeout)) // if this fails, so does Write
	if err := req.Write(cn); err != nil {
		return r, false, err
	}
	resp, err := http.ReadResponse(cn.in, req)
	if err != nil {
		return r, false, err
	}
	defer resp.Body.Close()
	r = Response{
		Status:   resp.StatusCode,
		Type:     resp.Header.Get("Content-Type"),
		Outcome:  resp.Header.Get(protocol.HeaderOutcome),
		ETag:     resp.Header.Get("Etag"),
		ID:       resp.Header.Get("X-Request-Id"),
		Replayed: resp.Header.Get(protocol.HeaderReplayed) == "true",
	}
	r.Writes, _ = strconv.ParseUint(resp.Header.Get(protocol.HeaderWrites), 10, 64) // 0 without the header
	r.Body, err = io.ReadAll(resp.Body)
	return r, !resp.Close, err
}

// Response has the parts of an HTTP response that load generators need.
type Response struct {
	Status   int
	Type     string // Content-Type
	Outcome  string // Dengine-Outcome
	ETag     string
	Writes   uint64 // Dengine-Writes: how often the key has been written
	ID       string // X-Request-Id, which is also in the balancer's access log
	Replayed bool   // Idempotency-Replayed: the response to an earlier copy of the write
	Body     []byte
}

// OK reports whether the status is 2xx.
func (r Response) OK() bool { return r.Status >= 200 && r.Status < 300 }

// Code returns the error code in the JSON body of an error response, or "no code".
func (r Response) Code() string {
	code := protocol.ParseProblem(r.Body).Code
	if r.Type != "application/json" || code == "" {
		return "no code"
	}
	return code
}

// Outcome is what a client knows about a write.
type Outcome byte

// The outcomes.
const (
	Pending    Outcome = iota // there is no response yet
	Acked                     // acknowledged with 2xx: the write was executed once
	Unknown                   // the write was executed, or will be, at most once
	NotApplied                // the write was not sent, or Dengine-Outcome says that it failed
)

// OutcomeOf returns the outcome of a write for which Do has returned r and err.
func OutcomeOf(r Response, err error) Outcome {
	switch {
	case err == nil && r.OK():
		return Acked
	case err == nil && r.Outcome == string(protocol.NotApplied), errors.Is(err, ErrNotSent):
		return NotApplied
	default:
		return Unknown
	}
}

// Reason returns why a request failed. The text is short and has no addresses, so that equal
// reasons can be counted.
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
