package httpserver

import (
	"bytes"
	"context"
	"io"
	"net"
	"time"

	"github.com/dengine/dengine/internal/connlimit"
	"github.com/dengine/dengine/internal/http1"
)

// Send makes write the source of a long body, whose length is a number of bytes or negative if it
// is not known. The client gets each part at once. If write fails, the connection is closed, so
// that the response does not look complete.
//
// fasthttp calls write after the handler has returned. The server calls done at the end, even if
// the client left before write could be called.
func (x *Exchange) Send(length int, write func(io.Writer) (int64, error), done func()) {
	x.done = done
	if length < 0 && x.Head.IsHTTP10 {
		x.sendUnframed(write)
		return
	}
	body := &longBody{exchange: x, write: write}
	if length >= 0 {
		body.unbuffered = x.conn
	}
	x.Response.ImmediateHeaderFlush = true
	x.Response.SetBodyStream(body, max(length, http1.Chunked))
}

// longBody implements fasthttp.BodyWriterTo.
type longBody struct {
	exchange *Exchange
	write    func(io.Writer) (int64, error)
	// unbuffered replaces fasthttp's writer for a body with a length. That writer sends each chunk
	// at once, but keeps the parts of other bodies until its buffer is full.
	unbuffered io.Writer
}

func (*longBody) SupportsBodyWriteTo() bool { return true }

func (*longBody) Read([]byte) (int, error) { return 0, io.ErrNoProgress } // never called

func (b *longBody) WriteTo(w io.Writer) (int64, error) {
	if b.unbuffered != nil {
		w = b.unbuffered
	}
	return b.write(w)
}

// Close ends the exchange while its Head is valid. If this is the last response, fasthttp gives the
// request's memory to other connections before it closes this one.
func (b *longBody) Close() error {
	b.exchange.finish()
	return nil
}

// sendUnframed sends a body that ends with the connection. fasthttp would send chunks, which
// HTTP/1.0 does not have.
func (x *Exchange) sendUnframed(write func(io.Writer) (int64, error)) {
	x.Response.Header.SetContentLength(http1.Unframed)
	x.hijack(x.Response.Header.AppendBytes(nil), func(io.Reader) {
		if _, err := write(x.conn); err != nil {
			x.conn.socket.Reset() // shows the client that a part is missing
		}
	})
}

// Tunnel sends the head of the response, and calls serve with the connection after the handler has
// returned. The connection ends when serve does, and Shutdown does not wait for that. done is as
// for Send, and may be nil.
func (x *Exchange) Tunnel(serve func(*Tunnel), done func()) {
	x.done = done
	c := x.conn
	x.hijack(x.Response.Header.AppendBytes(nil), func(in io.Reader) {
		serve(c.beginTunnel(in))
	})
}

func (c *Conn) beginTunnel(in io.Reader) *Tunnel {
	c.isTunnel.Store(true)
	c.phase = phaseTunnel
	c.mustLinger = false
	c.socket.ClearDeadlines()
	return &Tunnel{Conn: c.stream, conn: c, in: in}
}

// Hijack is Tunnel for code that expects a connection of package net/http. It sends no head, and
// passes the connection to result, which must have room, after the handler has returned. The
// connection ends when it is closed, or ctx ends.
func (x *Exchange) Hijack(ctx context.Context, result chan<- net.Conn, done func()) {
	x.done = done
	c := x.conn
	x.hijack(nil, func(in io.Reader) {
		// fasthttp reuses in when this function returns, perhaps during a Read.
		unread := bytes.NewReader(c.takeUnread(in))
		tunnel := c.beginTunnel(io.MultiReader(unread, c.stream))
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
func (x *Exchange) hijack(head []byte, serve func(in io.Reader)) {
	x.ctx.HijackSetNoResponse(true)
	x.ctx.Hijack(func(in net.Conn) {
		defer func() { x.server.logPanic(recover()) }()
		if _, err := x.conn.Write(head); err == nil {
			serve(in)
		}
	})
}

// Tunnel is a client's connection that has switched to another protocol. One goroutine may read
// while another one writes.
type Tunnel struct {
	net.Conn
	conn *Conn
	in   io.Reader // begins with what fasthttp has read ahead
}

// Read implements net.Conn.
func (t *Tunnel) Read(p []byte) (int, error) { return t.in.Read(p) }

// CloseWrite tells the client that no more data will come.
func (t *Tunnel) CloseWrite() error { return t.conn.closeWrite() }

// Close implements net.Conn. Any goroutine may call it.
func (t *Tunnel) Close() error { return t.conn.socket.Close() }

// CountsFor returns the Client by which the limit on connections counts t: see connlimit.ClientOf.
func (t *Tunnel) CountsFor() *connlimit.Client { return &t.conn.client }
