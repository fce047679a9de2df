package client

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"slices"
	"sync"
	"time"
)

const (
	// maxPooledWrite is the longest body that a writePool sends itself. A server may respond before it
	// has read a longer one, which only net/http notices.
	maxPooledWrite = 16 << 10
	// watchDelay is how long a connection is idle before a goroutine watches for its end.
	watchDelay = 10 * time.Millisecond
)

// writePool is the default transport. It sends a short write with an idempotency key, and reads its
// response, in the caller's goroutine. It passes all other requests to an http.Transport. That hands each
// request through two more goroutines, which adds about half to the CPU time of a write.
type writePool struct {
	other *http.Transport // also has the settings for TLS and for idle connections

	mu   sync.Mutex
	idle map[string][]*pooledConn // by host; the last one was used last
}

// pooledConn is a connection of a writePool.
type pooledConn struct {
	net.Conn
	pool    *writePool
	host    string
	in      *bufio.Reader
	out     *bufio.Writer
	watcher *time.Timer // starts watch; nil before the connection is idle for the first time
	watched chan error  // gets the error that has ended watch
}

// RoundTrip implements http.RoundTripper.
func (p *writePool) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Header.Get("Idempotency-Key") == "" || req.ContentLength > maxPooledWrite {
		return p.other.RoundTrip(req)
	}
	ctx := req.Context()
	trace := httptrace.ContextClientTrace(ctx) // that of Client.attempt
	trace.GetConn(req.URL.Host)
	c, err := p.get(ctx, req.URL)
	if err != nil {
		return nil, err
	}
	trace.GotConn(httptrace.GotConnInfo{Conn: c.Conn}) // the caller's trace gets it too
	w := ctx.Value(withdrawalKey{}).(*withdrawal)
	stop := context.AfterFunc(ctx, c.abort)
	resp, err := c.exchange(req, w)
	if err != nil {
		stop()
		c.abort()
		return nil, cmp.Or(ctx.Err(), err)
	}
	resp.Body = &pooledBody{from: resp.Body, conn: c, stopAbort: stop, mustClose: resp.Close || w.isDone}
	return resp, nil
}

// get returns an idle connection to a server, or a new one.
func (p *writePool) get(ctx context.Context, server *url.URL) (*pooledConn, error) {
	host := server.Scheme + server.Host
	for c := p.takeIdle(host); c != nil; c = p.takeIdle(host) {
		if c.stopWatching() {
			return c, nil
		}
		c.abort()
	}
	conn, err := p.connect(ctx, server)
	if err != nil {
		return nil, err
	}
	c := &pooledConn{Conn: conn, pool: p, host: host, watched: make(chan error, 1)}
	c.in = bufio.NewReader(conn)
	c.out = bufio.NewWriter(conn)
	return c, nil
}

func (p *writePool) connect(ctx context.Context, server *url.URL) (net.Conn, error) {
	conn, err := dial(ctx, "tcp", net.JoinHostPort(server.Hostname(), cmp.Or(server.Port(), server.Scheme)))
	if err != nil || server.Scheme == "http" {
		return conn, err
	}
	config := cmp.Or(p.other.TLSClientConfig, new(tls.Config)).Clone()
	config.ServerName = server.Hostname()
	secured := tls.Client(conn, config)
	if err := secured.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return secured, nil
}

// takeIdle removes the connection to a host that was used last from the pool, or returns nil.
func (p *writePool) takeIdle(host string) *pooledConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	idle := p.idle[host]
	if len(idle) == 0 {
		return nil
	}
	c := idle[len(idle)-1]
	p.idle[host] = slices.Delete(idle, len(idle)-1, len(idle))
	return c
}

// put adds a connection whose response has been read.
func (p *writePool) put(c *pooledConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle[c.host] = append(p.idle[c.host], c)
	if c.watcher == nil {
		c.watcher = time.AfterFunc(watchDelay, c.watch)
	} else {
		c.watcher.Reset(watchDelay)
	}
}

// CloseIdleConnections closes the connections that no request uses.
func (p *writePool) CloseIdleConnections() {
	p.other.CloseIdleConnections()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, idle := range p.idle {
		for _, c := range idle {
			c.abort()
		}
	}
	clear(p.idle)
}

// exchange sends a request, and reads the head of its response.
func (c *pooledConn) exchange(req *http.Request, w *withdrawal) (*http.Response, error) {
	if err := req.Write(c.out); err != nil {
		return nil, err
	}
	if err := c.out.Flush(); err != nil {
		return nil, err
	}
	if err := w.await(c); err != nil {
		return nil, err
	}
	for {
		resp, err := http.ReadResponse(c.in, req)
		if err != nil || resp.StatusCode >= http.StatusOK { // a proxy may send interim responses
			return resp, err
		}
	}
}

// watch blocks while the connection is idle. It closes the connection if the server closes it or sends
// anything, and after the idle timeout. A write on a closed connection would have an unknown outcome.
func (c *pooledConn) watch() {
	timeout := time.AfterFunc(c.pool.other.IdleConnTimeout, c.interrupt)
	_, err := c.in.Peek(1)
	if !timeout.Stop() {
		err = net.ErrClosed // the interrupt could still hit the next request
	}
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	idle := c.pool.idle[c.host]
	if i := slices.Index(idle, c); i >= 0 {
		c.pool.idle[c.host] = slices.Delete(idle, i, i+1)
		c.abort()
	}
	c.watched <- err
}

// stopWatching ends watch after the connection has left the pool, and reports whether the connection
// can still be used.
func (c *pooledConn) stopWatching() bool {
	if c.watcher.Stop() {
		return true
	}
	c.interrupt()
	return errors.Is(<-c.watched, os.ErrDeadlineExceeded) && c.SetReadDeadline(time.Time{}) == nil
}

// interrupt ends a read.
func (c *pooledConn) interrupt() { _ = c.SetReadDeadline(time.Unix(1, 0)) } // fails only if c is closed

// abort closes the socket. Closing TLS could block, because it sends a message first.
func (c *pooledConn) abort() { c.socket().Close() }

// socket returns the connection without TLS.
func (c *pooledConn) socket() net.Conn {
	if secured, ok := c.Conn.(*tls.Conn); ok {
		return secured.NetConn()
	}
	return c.Conn
}

// pooledBody is the body of a response. Close returns its connection to the pool.
type pooledBody struct {
	from      io.Reader
	conn      *pooledConn
	stopAbort func() bool // reports whether the request's context has left the connection open
	mustClose bool        // the server has announced the end of the connection, or the write was withdrawn
	isRead    bool
}

func (b *pooledBody) Read(p []byte) (int, error) {
	n, err := b.from.Read(p)
	b.isRead = err == io.EOF
	return n, err
}

func (b *pooledBody) Close() error {
	isOpen := b.stopAbort()
	if isOpen && b.isRead && !b.mustClose && b.conn.in.Buffered() == 0 {
		b.conn.pool.put(b.conn)
	} else {
		b.conn.abort()
	}
	return nil
}
