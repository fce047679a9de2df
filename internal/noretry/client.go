// Package noretry has an HTTP client that never retries a request. Load generators and the checkers of histories need to see every
// failure, but net/http retries some requests by itself.
package noretry

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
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

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/sock"
)

// idleTimeout is how long an idle connection can be used again. It is shorter than the idle timeouts of the servers.
const idleTimeout = 3 * time.Second

// connectTimeout limits the wait for a connection. The kernel repeats its attempt from the same
// port, so address translation keeps choosing the same server, even one that no longer exists.
const connectTimeout = 10 * time.Second

// Client sends HTTP/1.1 requests to one address, and reuses idle connections. Several goroutines can use it at the same time.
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

// Do sends a request once, and returns the response. The headers are name, value, name, value and so on.
// After any error except ErrNotSent, the server may have executed the request.
func (c *Client) Do(method, path string, body []byte, headers ...string) (Response, error) {
	k, err := c.get()
	if err != nil {
		return Response{}, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	a, keep, err := k.exchange(c, method, path, body, headers)
	if err != nil || !keep {
		k.Close()
		return a, err
	}
	k.used = time.Now()
	c.mu.Lock()
	c.idle = append(c.idle, k)
	c.mu.Unlock()
	return a, nil
}

// get returns an idle connection that is still open, or a new one.
func (c *Client) get() (*conn, error) {
	for k := c.pop(); k != nil; k = c.pop() {
		if time.Since(k.used) < idleTimeout && k.isOpen() {
			return k, nil
		}
		k.Close()
	}
	tcp, err := net.DialTimeout("tcp", c.Addr, min(c.Timeout, connectTimeout))
	if err != nil {
		return nil, err
	}
	k := &conn{Conn: tcp, tcp: tcp}
	if c.TLS != nil {
		t := tls.Client(tcp, c.TLS)
		if err := errors.Join(t.SetDeadline(time.Now().Add(c.Timeout)), t.Handshake()); err != nil {
			tcp.Close()
			return nil, err
		}
		k.Conn = t
	}
	k.in = bufio.NewReader(k)
	return k, nil
}

// pop removes and returns the most recently used idle connection, or returns nil.
func (c *Client) pop() *conn {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.idle) == 0 {
		return nil
	}
	k := c.idle[len(c.idle)-1]
	c.idle = c.idle[:len(c.idle)-1]
	return k
}

// Close closes the idle connections. Call it after the last request.
func (c *Client) Close() {
	for k := c.pop(); k != nil; k = c.pop() {
		k.Close()
	}
}

// isOpen reports whether the server has not closed the idle connection. Sending a request on a connection that the server has
// closed would look like a failed request.
func (k *conn) isOpen() bool { return !sock.IsClosed(k.tcp) }

// exchange sends a request and reads the response. keep reports whether the connection can be used again.
func (k *conn) exchange(c *Client, method, path string, body []byte, headers []string) (r Response, keep bool, err error) {
	q, err := http.NewRequestWithContext(context.Background(), method, "http://"+c.Addr+path, bytes.NewReader(body))
	if err != nil {
		return r, false, err
	}
	for i := 0; i+1 < len(headers); i += 2 {
		q.Header.Set(headers[i], headers[i+1])
	}
	if c.Token != "" {
		q.Header.Set("Authorization", "Bearer "+c.Token)
	}
	if err := errors.Join(k.SetDeadline(time.Now().Add(c.Timeout)), q.Write(k)); err != nil {
		return r, false, err
	}
	resp, err := http.ReadResponse(k.in, q)
	if err != nil {
		return r, false, err
	}
	defer resp.Body.Close()
	r = Response{Status: resp.StatusCode, Type: resp.Header.Get("Content-Type"), Outcome: resp.Header.Get(protocol.HeaderOutcome), ETag: resp.Header.Get("Etag"), ID: resp.Header.Get("X-Request-Id")}
	r.Replayed = resp.Header.Get(protocol.HeaderReplayed) == "true"
	r.Writes, _ = strconv.ParseUint(resp.Header.Get(protocol.HeaderWrites), 10, 64) // 0 without the header
	r.Body, err = io.ReadAll(resp.Body)
	return r, err == nil && !resp.Close, err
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
	var body struct{ Error string }
	if r.Type != "application/json" || json.Unmarshal(r.Body, &body) != nil || body.Error == "" {
		return "no code"
	}
	return body.Error
}

// Outcome is what a client knows about a write.
type Outcome byte

// The outcomes.
const (
	Pending    Outcome = iota // there is no response yet
	Acked                     // acknowledged with 2xx: the write was executed once
	Unknown                   // the write was executed, or will be, at most once
	NotApplied                // the write was not executed and will not be, as Dengine-Outcome says, or since it was not sent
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

// Reason returns why a request failed. The text is short and has no addresses, so that equal reasons can be counted.
func Reason(r Response, err error) string {
	switch {
	case err == nil:
		return strings.TrimSuffix(fmt.Sprintf("%d %s %s", r.Status, r.Code(), r.Outcome), " ")
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "no response in time"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "connection closed without a response"
	}
	var number syscall.Errno
	if errors.As(err, &number) {
		return number.Error()
	}
	return err.Error()
}
