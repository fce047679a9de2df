package httpserver

import (
	"io"
	"net/http"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/valyala/fasthttp"
)

// Send makes write the source of a long body, whose length is a number of bytes or negative if it
// is not known. The client gets each part immediately. The status must be set before.
//
// The body never has more bytes than the head announces: the writer returns http.ErrContentLength
// for a part that exceeds the length. If write fails or writes too little, the connection is closed,
// so that the response does not look complete. write is not called if the response has no body.
//
// The server calls write after the handler has returned. It calls done at the end, even if the
// client left before write could be called.
//
// Another goroutine may read Stream until done returns. If the request's body has not ended when Send
// is called, this response is the last one of the connection.
func (x *Exchange) Send(length int, write func(io.Writer) error, done func()) {
	x.done = done
	body := &longBody{exchange: x, write: write, length: max(length, http1.Chunked)}
	if !x.body.hasEnded.Load() || (length < 0 && x.Head.IsHTTP10) {
		x.sendLast(body)
		return
	}
	x.Response.ImmediateHeaderFlush = true
	x.Response.SetBodyStream(body, body.length)
}

// longBody is the body of a streamed response. All its bytes pass through Write. fasthttp itself
// sets the length of any other body. It implements fasthttp.BodyWriterTo.
type longBody struct {
	exchange *Exchange
	write    func(io.Writer) error
	length   int // a number of bytes, or http1.Chunked if it is not known
	out      io.Writer
	sent     int
}

// copyTo writes the whole body to out.
func (b *longBody) copyTo(out io.Writer) error {
	b.out = out
	if err := b.write(b); err != nil {
		return err
	}
	if b.sent < b.length {
		return io.ErrUnexpectedEOF
	}
	return nil
}

// Write sends a part of the body. A proxy would take bytes beyond the length for the response to
// its next request, which is another user's.
func (b *longBody) Write(p []byte) (int, error) {
	if b.length >= 0 && b.sent+len(p) > b.length {
		return 0, http.ErrContentLength
	}
	n, err := b.out.Write(p)
	b.sent += n
	return n, err
}

func (*longBody) SupportsBodyWriteTo() bool { return true }

func (*longBody) Read([]byte) (int, error) { return 0, io.ErrNoProgress } // never called

// WriteTo bypasses fasthttp's writer for a body with a length. That writer sends each chunk immediately,
// but keeps the parts of other bodies until its buffer is full.
func (b *longBody) WriteTo(w io.Writer) (int64, error) {
	if b.length >= 0 {
		w = b.exchange.conn
	}
	err := b.copyTo(w)
	return int64(b.sent), err
}

// Close ends the exchange while its Head is valid. If this is the last response, fasthttp gives the
// request's memory to other connections before it closes this one.
func (b *longBody) Close() error {
	b.exchange.finish()
	return nil
}

// sendLast sends a response without fasthttp, and then ends the connection. fasthttp would send
// chunks to HTTP/1.0, and would keep the last chunk until done has returned.
func (x *Exchange) sendLast(body *longBody) {
	hasBody := string(x.Head.Method) != http.MethodHead && http1.AllowsBody(x.Response.StatusCode())
	isUnframed := body.length < 0 && x.Head.IsHTTP10
	x.Response.Header.SetContentLength(body.length)
	if isUnframed {
		x.Response.Header.Del(fasthttp.HeaderTransferEncoding)
	}
	x.conn.closeAfterResponse()
	x.hijack(x.Response.Header.AppendBytes(nil), func() {
		switch {
		case !hasBody:
		case body.length < 0 && !isUnframed:
			chunks := http1.ChunkWriter{To: x.conn}
			if body.copyTo(&chunks) == nil {
				_ = chunks.Close() // fails if the client has left
			}
		case body.copyTo(x.conn) != nil && isUnframed:
			x.conn.socket.Reset() // shows the client that a part is missing
		}
		_ = x.conn.closeWrite() // done may take long
	})
}
