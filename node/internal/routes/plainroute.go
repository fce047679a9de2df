package routes

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/httpapi"
)

// streamer is the http.ResponseWriter for ordinary routes. Because fasthttp only sends a response
// after its handler returns, the application's handler runs in a separate goroutine. Small
// responses are buffered and all others are streamed through a pipe. See docs/guides/go-service.md
// for the differences from net/http.
type streamer struct {
	recorder  *recorder
	ctx       context.Context // the request's context
	body      *requestBody
	started   chan responseStart // carries any 1xx responses, then the start of the final response
	abandoned <-chan struct{}    // closed when the connection's goroutine stops receiving from started

	pipe       *io.PipeWriter // nil until the response is streamed
	writes     deadline
	switchHead []byte // pending 101 response, sent by Hijack
	isHijacked bool
}

// A responseStart tells the connection's goroutine how to begin a response.
type responseStart struct {
	interim   []byte          // an encoded 1xx response; if set, the other fields are unused
	message   httpapi.Message // status, headers and body; the body is partial if rest is set
	rest      *io.PipeReader  // remainder of a streamed body
	length    int             // total size of a streamed body; negative if unknown
	isLast    bool            // the handler asked to close the connection
	hijack    chan<- net.Conn // if set, the connection is hijacked and sent on this channel
	hasFailed bool            // the handler panicked or was abandoned
}

// servePlain handles a request for an ordinary route.
func (p *program) servePlain(r httpapi.ProgramRequest, req *http.Request) {
	x := r.Exchange
	ctx, cancel := x.Conn().WhileOpen(p.node.Context())
	req = req.WithContext(context.WithValue(ctx, http.LocalAddrContextKey, x.Conn().LocalAddr()))
	body := newRequestBody(x, r.API.Limits().BodyBytes)
	req.Body = http.NoBody
	if x.Head.HasBody() {
		req.Body = body
	}

	w := &streamer{
		recorder:  newRecorder(req, math.MaxInt),
		ctx:       ctx,
		body:      body,
		started:   make(chan responseStart),
		abandoned: p.serving.Done(),
	}
	go p.callHandler(&p.table.mux, w, req, w.finish)

	start := w.awaitStart(x)
	if start.rest == nil {
		body.end()
	}
	if start.hijack != nil {
		x.Hijack(p.serving, start.hijack, func() {
			close(start.hijack)
			cancel()
		})
		return
	}

	resp := start.message.Response(p.node.AppliedIndex())
	if start.hasFailed {
		resp = r.API.Refuse(errPanic)
		resp.Outcome = protocol.OutcomeUnknown
	}
	r.Respond(resp)
	if start.isLast {
		x.Response.SetConnectionClose()
	}
	if start.rest == nil {
		cancel()
		return
	}

	// Stream the body, starting with the part that is already buffered.
	stop := context.AfterFunc(ctx, func() { start.rest.Close() })
	first := x.Response.SwapBody(nil)
	write := func(out io.Writer) error {
		_, err := io.Copy(out, io.MultiReader(bytes.NewReader(first), start.rest))
		return err
	}
	x.Send(start.length, write, func() {
		stop()
		start.rest.Close()
		cancel()
		body.end()
	})
}

// awaitStart waits for the handler to start its final response, forwarding any 1xx responses in the
// meantime.
func (w *streamer) awaitStart(x *httpserver.Exchange) responseStart {
	for {
		select {
		case start := <-w.started:
			if start.interim == nil {
				return start
			}
			if !x.Head.IsHTTP10 {
				_, _ = x.Conn().Write(start.interim) // any error will resurface when we write the final response
			}
		case <-w.abandoned: // the shutdown grace period has expired
			return responseStart{hasFailed: true}
		}
	}
}

// sendStart hands start to the connection's goroutine. It returns false if the handler has been
// abandoned.
func (w *streamer) begin(start responseStart) bool {
	select {
	case w.started <- start:
		return true
	case <-w.abandoned:
		return false
	}
}

// Header implements http.ResponseWriter.
func (w *streamer) Header() http.Header { return w.recorder.header }

// WriteHeader implements http.ResponseWriter.
func (w *streamer) WriteHeader(status int) {
	isInterim := status > http.StatusContinue && status < http.StatusOK // the server already sent 100 Continue
	switch {
	case w.isHijacked || w.switchHead != nil:
	case !isInterim || w.recorder.status != 0:
		w.recorder.WriteHeader(status)
	case status == http.StatusSwitchingProtocols:
		w.switchHead = interimHead(status, w.Header())
	default:
		w.begin(responseStart{interim: interimHead(status, w.Header())})
	}
}

// encodeInterim returns the wire form of a 1xx response.
func interimHead(status int, header http.Header) []byte {
	head := bytes.NewBuffer(fmt.Appendf(nil, "HTTP/1.1 %d %s\r\n", status, http.StatusText(status)))
	framing := map[string]bool{"Content-Length": true, "Transfer-Encoding": true}
	_ = header.WriteSubset(head, framing) // writing to a bytes.Buffer cannot fail
	head.WriteString("\r\n")
	return head.Bytes()
}

// Write implements http.ResponseWriter.
func (w *streamer) Write(p []byte) (int, error) {
	switch {
	case w.isHijacked:
		return 0, http.ErrHijacked
	case w.switchHead != nil:
		return 0, http.ErrBodyNotAllowed
	}
	if err := w.recorder.count(len(p)); err != nil || len(p) == 0 {
		return 0, err
	}
	if w.pipe != nil {
		return w.send(p)
	}

	kept := min(len(p), httpapi.LongBody-len(w.recorder.body))
	w.recorder.body = append(w.recorder.body, p[:kept]...)
	switch {
	case len(w.recorder.body) < httpapi.LongBody:
		return kept, nil
	case w.recorder.isHead:
		// Count the rest of the body but discard it. Returning the context's error stops a handler
		// that would otherwise write forever.
		return len(p), w.ctx.Err()
	}

	w.startStream()
	n, err := w.send(p[kept:])
	return kept + n, err
}

// send writes a chunk of a streamed body, blocking until the previous chunks have been sent.
func (w *streamer) send(p []byte) (int, error) {
	return w.writes.during(func() (int, error) { return w.pipe.Write(p) })
}

// startStream switches to streaming and sends whatever the handler has written so far.
func (w *streamer) startStream() {
	start := w.recordedStart()
	start.rest, w.pipe = io.Pipe()
	w.writes.interrupt = func() { start.rest.CloseWithError(os.ErrDeadlineExceeded) }
	if !w.begin(start) {
		start.rest.Close()
	}
}

func (w *streamer) recordedStart() responseStart {
	message := w.recorder.message()
	return responseStart{message: httpapi.Message(message), length: w.recorder.length, isLast: w.recorder.isLast}
}

// Flush implements http.Flusher. After the first call, each Write is sent immediately.
func (w *streamer) Flush() { _ = w.FlushError() }

// FlushError is like Flush but returns an error. It is used by http.ResponseController.
func (w *streamer) FlushError() error {
	switch {
	case w.isHijacked:
		return http.ErrHijacked
	case w.switchHead != nil:
		return nil
	case w.pipe == nil:
		w.startStream()
	}

	if w.recorder.isHead || !http1.AllowsBody(w.recorder.status) {
		return nil
	}
	_, err := w.send(nil)
	return err
}

// SetReadDeadline sets the deadline for reading the request body. It is used by
// http.ResponseController.
func (w *streamer) SetReadDeadline(t time.Time) error {
	w.body.reads.set(t)
	return nil
}

// SetWriteDeadline sets the deadline for writing a streamed response. It is used by
// http.ResponseController.
func (w *streamer) SetWriteDeadline(t time.Time) error {
	w.writes.set(t)
	return nil
}

// EnableFullDuplex is used by http.ResponseController. It is a no-op because handlers can always
// read and write concurrently.
func (*streamer) EnableFullDuplex() error { return nil }

// CloseNotify implements http.CloseNotifier, which some routers require.
func (w *streamer) CloseNotify() <-chan bool {
	closed := make(chan bool, 1)
	context.AfterFunc(w.ctx, func() { closed <- true })
	return closed
}

// Hijack implements http.Hijacker.
func (w *streamer) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if w.pipe != nil || w.isHijacked {
		return nil, nil, http.ErrHijacked
	}
	w.isHijacked = true

	result := make(chan net.Conn, 1)
	if !w.begin(responseStart{hijack: result}) {
		return nil, nil, net.ErrClosed
	}
	c, ok := <-result
	if !ok {
		return nil, nil, net.ErrClosed
	}

	if w.switchHead != nil {
		_, _ = c.Write(w.switchHead) // the handler will see any error when it next uses c
	}
	return c, bufio.NewReadWriter(bufio.NewReader(c), bufio.NewWriter(c)), nil
}

// finish completes the response after the handler returns or panics.
func (w *streamer) finish(hasReturned bool) {
	switch {
	case w.isHijacked:
	case w.pipe != nil && hasReturned:
		w.pipe.Close()
	case w.pipe != nil:
		w.pipe.CloseWithError(io.ErrUnexpectedEOF) // make sure that the client notices the truncation
	case !hasReturned:
		w.begin(responseStart{hasFailed: true})
	case w.switchHead != nil:
		if c, _, err := w.Hijack(); err == nil {
			c.Close()
		}
	case w.recorder.isShort(): // stream it, so that Exchange.Send aborts the connection
		w.startStream()
		w.pipe.Close()
	default:
		if w.recorder.isHead && w.recorder.length < 0 && w.recorder.written > 0 {
			w.recorder.length = w.recorder.written
		}
		w.begin(w.recordedStart())
	}
}
