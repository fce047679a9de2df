package httpserver

import (
	"bytes"
	"context"
	"io"
	"net"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
)

// Tunnel sends the head of the response, and calls serve with the connection after the handler has
// returned. The connection closes when serve does, and Shutdown does not wait for that. done is as
// for Send, and may be nil.
func (x *Exchange) Tunnel(serve func(*Tunnel), done func()) {
	x.done = done
	c := x.conn
	x.hijack(x.Response.Header.AppendBytes(nil), func() { serve(c.beginTunnel()) })
}

func (c *Conn) beginTunnel() *Tunnel {
	c.isTunnel.Store(true)
	c.mustLinger = false
	c.socket.ClearDeadlines()
	unread := bytes.NewReader(bytes.Clone(c.unread)) // a Read may outlive the connection
	c.setUnread(nil)
	return &Tunnel{Conn: c.stream, conn: c, in: io.MultiReader(unread, c.stream)}
}

// Hijack is Tunnel for code that expects a connection of package net/http. It sends no head, and
// passes the connection to result, which must have room, after the handler has returned. The
// connection closes when it is closed, or ctx is done.
func (x *Exchange) Hijack(ctx context.Context, result chan<- net.Conn, done func()) {
	x.done = done
	c := x.conn
	x.hijack(nil, func() {
		tunnel := c.beginTunnel()
		open, cancel := context.WithCancel(ctx)
		defer cancel()
		result <- &hijacked{Tunnel: tunnel, cancel: cancel}
		<-open.Done()
	})
}

// hijacked is a Tunnel whose deadlines any goroutine may set.
type hijacked struct {
	*Tunnel
	cancel func() // lets Hijack return the connection to fasthttp, which closes it
}

func (h *hijacked) SetDeadline(t time.Time) error      { return h.conn.socket.Conn.SetDeadline(t) }
func (h *hijacked) SetReadDeadline(t time.Time) error  { return h.conn.socket.Conn.SetReadDeadline(t) }
func (h *hijacked) SetWriteDeadline(t time.Time) error { return h.conn.socket.Conn.SetWriteDeadline(t) }

func (h *hijacked) Close() error {
	h.cancel()
	return nil
}

// hijack sends head, and takes the connection from fasthttp. The caller has taken the head from the
// response, because a drain would add "Connection: close" to it later.
func (x *Exchange) hijack(head []byte, serve func()) {
	x.ctx.HijackSetNoResponse(true)
	x.ctx.Hijack(func(net.Conn) {
		defer func() { x.server.logPanic(recover()) }()
		if _, err := x.conn.Write(head); err == nil {
			serve()
		}
	})
}

// Tunnel is a client's connection that has switched to another protocol. One goroutine may read
// while another one writes.
type Tunnel struct {
	net.Conn
	conn *Conn
	in   io.Reader // begins with what had arrived behind the head
}

// Read implements net.Conn.
func (t *Tunnel) Read(p []byte) (int, error) { return t.in.Read(p) }

// CloseWrite tells the client that no more data will come.
func (t *Tunnel) CloseWrite() error { return t.conn.closeWrite() }

// Close implements net.Conn. Any goroutine may call it.
func (t *Tunnel) Close() error { return t.conn.socket.Close() }

// CountsFor returns the Client by which the limit on connections counts t: see connlimit.ClientOf.
func (t *Tunnel) CountsFor() *connlimit.Client { return &t.conn.client }
