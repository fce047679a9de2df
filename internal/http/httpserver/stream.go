package httpserver

import (
	"cmp"
	"errors"
	"io"
	"net/http"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/valyala/fasthttp"
)

// ErrDetach can be returned once by the write function of Send, when it expects a long wait. The server then
// frees fasthttp's buffers and calls write again from a new goroutine. Exchange.Response is no longer valid by
// then. No other goroutine may be using the exchange.
var ErrDetach = errors.New("the response continues without fasthttp")

// Send streams the response body produced by write, flushing each part immediately. length is the
// size of the body in bytes, or negative if unknown. The status must already be set.
//
// A write that would exceed the declared length fails with http.ErrContentLength. If write returns
// an error or writes too little, the connection is closed so that the response does not look
// complete.
//
// The server calls write after the handler returns, unless the response has no body. It always
// calls done afterwards, even if the client disconnected before write could run.
//
// Another goroutine may read from Stream until done returns. If the request body has not been fully
// read when Send is called, the connection is closed after the response.
func (x *Exchange) Send(length int, write func(io.Writer) error, done func()) {
	x.done = done
	body := &streamedBody{exchange: x, write: write, length: max(length, http1.Chunked)}
	if !x.body.complete.Load() || (length < 0 && x.Head.IsHTTP10) {
		x.sendAndClose(body)
		return
	}
	x.Response.ImmediateHeaderFlush = true
	x.Response.SetBodyStream(body, body.length)
}

// streamedBody implements fasthttp.BodyWriterTo for a streamed response. All data goes through
// Write, which enforces the declared length. Buffered bodies don't need this because fasthttp
// measures them.
type streamedBody struct {
	exchange *Exchange
	write    func(io.Writer) error
	length   int // in bytes, or http1.Chunked if unknown
	out      io.Writer
	sent     int
	err      error // from a failed write to out, which may have left part of a chunk behind
	detached bool  // see ErrDetach
}

// copyTo writes the whole body to out.
func (b *streamedBody) copyTo(out io.Writer) error {
	b.out = out
	if err := cmp.Or(b.write(b), b.err); err != nil {
		return err
	}
	if b.sent < b.length {
		return io.ErrUnexpectedEOF
	}
	return nil
}

// Write sends part of the body. It never exceeds the declared length, because a proxy would treat
// the excess as the response to another user's request.
func (b *streamedBody) Write(p []byte) (int, error) {
	if b.length >= 0 && b.sent+len(p) > b.length {
		return 0, http.ErrContentLength
	}
	if b.err != nil {
		return 0, b.err
	}

	n, err := b.out.Write(p)
	b.sent += n
	b.err = err
	return n, err
}

func (*streamedBody) SupportsBodyWriteTo() bool { return true }

func (*streamedBody) Read([]byte) (int, error) { return 0, io.ErrNoProgress } // never called

// WriteTo bypasses fasthttp's writer, which would buffer a body of known length, and take up to three
// system calls for a large chunk. fasthttp has flushed the headers by now, and adds the final chunk.
func (b *streamedBody) WriteTo(io.Writer) (int64, error) {
	var w io.Writer = b.exchange.conn
	if b.length < 0 {
		w = &http1.ChunkWriter{To: w}
	}

	err := b.copyTo(w)
	if err == ErrDetach { // like any error, it makes fasthttp give up the connection without another byte
		b.detach(!b.exchange.Response.ConnectionClose())
	}
	return int64(b.sent), err
}

// detach arranges for the rest of the body to be sent once fasthttp has let go of the connection.
func (b *streamedBody) detach(keepAlive bool) {
	b.detached = true
	b.out = nil
	x, c := b.exchange, b.exchange.conn
	x.detach(func() (reuse bool) {
		complete := b.sendDirectly() == nil
		if !complete || !keepAlive {
			_ = c.closeWrite() // don't keep the client waiting if done is slow
		}
		return complete && keepAlive
	})
}

// sendDirectly writes the body, or the rest of it, to the connection.
func (b *streamedBody) sendDirectly() error {
	c := b.exchange.conn
	if b.length >= 0 {
		return b.copyTo(c)
	}

	if b.exchange.Head.IsHTTP10 {
		err := b.copyTo(c)
		if err != nil && err != ErrDetach {
			c.socket.Reset() // tell the client that the body is truncated
		}
		return err
	}

	chunks := &http1.ChunkWriter{To: c}
	if err := b.copyTo(chunks); err != nil {
		return err
	}
	return chunks.Close()
}

// Close finishes the exchange while its Head is still valid. After a connection's last response,
// fasthttp recycles the request's memory before it calls Conn.Close.
func (b *streamedBody) Close() error {
	if !b.detached {
		b.exchange.finish()
	}
	return nil
}

// sendAndClose writes the response directly and then closes the connection. We bypass fasthttp
// because it would send chunks to HTTP/1.0 clients and hold back the final chunk until done
// returns.
func (x *Exchange) sendAndClose(body *streamedBody) {
	hasBody := string(x.Head.Method) != http.MethodHead && http1.AllowsBody(x.Response.StatusCode())
	unframed := body.length < 0 && x.Head.IsHTTP10
	x.Response.Header.SetContentLength(body.length)
	if unframed {
		x.Response.Header.Del(fasthttp.HeaderTransferEncoding)
	}

	x.conn.closeAfterResponse()
	x.hijack(x.Response.Header.AppendBytes(nil), func() {
		if hasBody && body.sendDirectly() == ErrDetach {
			body.detach(false)
			return
		}
		_ = x.conn.closeWrite() // don't keep the client waiting if done is slow
	})
}
