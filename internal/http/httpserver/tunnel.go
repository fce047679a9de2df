package httpserver

import (
	"bytes"
	"context"
	"io"
	"net"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
)

// Tunnel sends the response headers and passes the connection to serve once the handler has
// returned. The connection is closed when serve returns. Shutdown does not wait for tunnels. If
// done is not nil, it is called as in Send.
func (x *Exchange) Tunnel(serve func(*Tunnel), done func()) {
	x.done = done
	c := x.conn
	x.hijack(x.Response.Header.AppendBytes(nil), func() {
		x.detach(func() (reuse bool) {
			serve(c.startTunnel())
			return false
		})
	})
}

func (c *Conn) startTunnel() *Tunnel {
	c.isTunnel.Store(true)
	c.lingerOnClose = false
	c.socket.ClearDeadlines()
	unread := bytes.NewReader(bytes.Clone(c.unread)) // copied because a Read may outlive the connection
	c.setUnread(nil)
	return &Tunnel{Conn: c.stream, conn: c, in: io.MultiReader(unread, c.stream)}
}

// Hijack is like Tunnel but behaves like a net/http hijack, so it does not send any headers. Once
// the handler has returned, the connection is sent on result, which must have buffer space. It
// stays open until the caller closes it or ctx is done.
func (x *Exchange) Hijack(ctx context.Context, result chan<- net.Conn, done func()) {
	x.done = done
	c := x.conn
	x.hijack(nil, func() {
		tunnel := c.startTunnel()
		connCtx, cancel := context.WithCancel(ctx)
		defer cancel()
		result <- &hijackedConn{Tunnel: tunnel, cancel: cancel}
		<-connCtx.Done()
	})
}

// hijackedConn is a Tunnel whose deadlines can be set from any goroutine.
type hijackedConn struct {
	*Tunnel
	cancel func() // returns the connection to fasthttp, which closes it
}

func (h *hijackedConn) SetDeadline(t time.Time) error { return h.conn.socket.Conn.SetDeadline(t) }
func (h *hijackedConn) SetReadDeadline(t time.Time) error {
	return h.conn.socket.Conn.SetReadDeadline(t)
}
func (h *hijackedConn) SetWriteDeadline(t time.Time) error {
	return h.conn.socket.Conn.SetWriteDeadline(t)
}

func (h *hijackedConn) Close() error {
	h.cancel()
	return nil
}

// hijack takes over the connection from fasthttp, writes head and calls serve. The caller
// serialises the headers in advance because a drain would later add "Connection: close" to them.
func (x *Exchange) hijack(head []byte, serve func()) {
	x.ctx.HijackSetNoResponse(true)
	x.ctx.Hijack(func(net.Conn) {
		defer func() { x.server.logPanic(recover()) }()
		if _, err := x.conn.Write(head); err == nil {
			serve()
		}
	})
}

// A Tunnel is a client connection that has switched protocols. It supports one concurrent reader
// and one concurrent writer.
type Tunnel struct {
	net.Conn
	conn *Conn
	in   io.Reader // starts with any data received after the request headers
}

// Read implements net.Conn.
func (t *Tunnel) Read(p []byte) (int, error) { return t.in.Read(p) }

// Await waits for data without a buffer; see sock.Conn.Await.
func (t *Tunnel) Await(ready func() bool) error { return t.conn.socket.Await(ready) }

// Socket returns the connection below any TLS.
func (t *Tunnel) Socket() net.Conn { return t.conn.socket.Conn }

// CloseWrite shuts down the write side of the connection.
func (t *Tunnel) CloseWrite() error { return t.conn.closeWrite() }

// Close implements net.Conn. It is safe to call from any goroutine.
func (t *Tunnel) Close() error { return t.conn.socket.Close() }

// LimiterClient returns the tunnel's entry in the connection limiter; see connlimit.ClientFor.
func (t *Tunnel) LimiterClient() *connlimit.Client { return &t.conn.client }
