package httpserver

import (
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
	body := &longBody{write: write}
	if length >= 0 {
		body.unbuffered = x.conn
	}
	x.Response.ImmediateHeaderFlush = true
	x.Response.SetBodyStream(body, max(length, http1.Chunked))
}

// longBody implements fasthttp.BodyWriterTo.
type longBody struct {
	write func(io.Writer) (int64, error)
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

// sendUnframed sends a body that ends with the connection. fasthttp would send chunks, which
// HTTP/1.0 does not have.
func (x *Exchange) sendUnframed(write func(io.Writer) (int64, error)) {
	x.Response.Header.SetContentLength(http1.Unframed)
	x.hijack(func(io.Reader) {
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
	x.hijack(func(in io.Reader) {
		c.isTunnel.Store(true)
		c.phase = inTunnel
		c.mustLinger = false
		_ = c.socket.SetDeadline(time.Time{})
		serve(&Tunnel{Conn: c.stream, conn: c, in: in})
	})
}

// hijack sends the head of the response, and takes the connection from fasthttp.
func (x *Exchange) hijack(serve func(in io.Reader)) {
	// The head is taken now, because a drain would add "Connection: close" to it.
	head := x.Response.Header.AppendBytes(nil)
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
