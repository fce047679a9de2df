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
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/httpapi"
)

// streamer is the http.ResponseWriter for ordinary routes. Because fasthttp only sends a response
// after its handler returns, the application's handler runs in a separate goroutine. Small
// responses are buffered and all others are streamed through a pipe. See node.Node.Handle for the
// differences from net/http.
type streamer struct {
	recorder  *recorder
	ctx       context.Context // the request's context
	body      *requestBody
	started   chan responseStart // carries any 1xx responses, then the start of the final response
	abandoned <-chan struct{}    // closed when the connection's goroutine stops receiving from started

	pipe            *io.PipeWriter // nil until the response is streamed
	writeDeadline   deadline
	upgradeResponse []byte // pending 101 response, sent by Hijack
	hijacked        bool
}

// A responseStart tells the connection's goroutine how to begin a response.
type responseStart struct {
	interim       []byte                 // an encoded 1xx response; if set, the other fields are unused
	response      httpapi.StoredResponse // status, headers and body; the body is partial if rest is set
	rest          *io.PipeReader         // remainder of a streamed body
	contentLength int                    // total size of a streamed body; negative if unknown
	closeConn     bool                   // the handler asked to close the connection
	hijack        chan<- net.Conn        // if set, the connection is hijacked and sent on this channel
	failed        bool                   // the handler panicked
	abandoned     bool                   // the node has stopped waiting for the handler
}

var errAbandoned = fmt.Errorf("%w: the node shut down before this route's handler responded", consensus.ErrOutcomeUnknown)

// servePlain handles a request for an ordinary route. It calls leave, possibly more than once, when a
// shutdown no longer needs to wait for the request.
func (a *app) servePlain(r httpapi.AppRequest, req *http.Request, leave func()) {
	x := r.Exchange
	ctx, cancel := x.Conn().CancelOnDisconnect(a.node.Context())
	r.EndIfRevoked(cancel)
	req = req.WithContext(context.WithValue(engine.ForClient(ctx), http.LocalAddrContextKey, x.Conn().LocalAddr()))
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
		abandoned: a.serveCtx.Done(),
	}
	go a.callHandler(&a.table.mux, w, req, func(returned bool) {
		w.finish(returned)
		context.AfterFunc(ctx, leave) // the end of a streamed body may still be on its way
	})

	start := w.awaitStart(x)
	if start.rest == nil {
		body.detach()
	}
	if start.hijack != nil {
		leave()
		x.Hijack(a.serveCtx, start.hijack, func() {
			close(start.hijack)
			cancel()
		})
		return
	}

	resp := start.response.Response(a.node.AppliedIndex())
	switch {
	case start.failed:
		resp = r.API.Reject(errPanic)
		resp.Outcome = protocol.OutcomeUnknown
	case start.abandoned && r.IsRead():
		resp = r.API.Fail(errShuttingDown, false)
	case start.abandoned:
		resp = r.API.Fail(errAbandoned, true)
	}
	resp.IsBuffered = start.rest == nil
	r.Respond(resp)
	if start.closeConn {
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
	x.Send(start.contentLength, write, func() {
		stop()
		start.rest.Close()
		cancel()
		body.detach()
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
			return responseStart{abandoned: true}
		}
	}
}

// sendStart hands start to the connection's goroutine. It returns false if the handler has been
// abandoned.
func (w *streamer) sendStart(start responseStart) bool {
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
	case w.hijacked || w.upgradeResponse != nil:
	case !isInterim || w.recorder.status != 0:
		w.recorder.WriteHeader(status)
	case status == http.StatusSwitchingProtocols:
		w.upgradeResponse = encodeInterim(status, w.Header())
	default:
		w.sendStart(responseStart{interim: encodeInterim(status, w.Header())})
	}
}

// encodeInterim returns the wire form of a 1xx response.
func encodeInterim(status int, header http.Header) []byte {
	buf := bytes.NewBuffer(fmt.Appendf(nil, "HTTP/1.1 %d %s\r\n", status, http.StatusText(status)))
	framing := map[string]bool{"Content-Length": true, "Transfer-Encoding": true}
	_ = header.WriteSubset(buf, framing) // writing to a bytes.Buffer cannot fail
	buf.WriteString("\r\n")
	return buf.Bytes()
}

// Write implements http.ResponseWriter.
func (w *streamer) Write(p []byte) (int, error) {
	switch {
	case w.hijacked:
		return 0, http.ErrHijacked
	case w.upgradeResponse != nil:
		return 0, http.ErrBodyNotAllowed
	}
	if err := w.recorder.checkWrite(len(p)); err != nil || len(p) == 0 {
		return 0, err
	}
	if w.pipe != nil {
		return w.send(p)
	}

	buffered := min(len(p), httpapi.LargeBodyBytes-len(w.recorder.body))
	w.recorder.body = append(w.recorder.body, p[:buffered]...)
	switch {
	case len(w.recorder.body) < httpapi.LargeBodyBytes:
		return buffered, nil
	case w.recorder.isHead:
		// Count the rest of the body but discard it. Returning the context's error stops a handler
		// that would otherwise write forever.
		return len(p), w.ctx.Err()
	}

	w.startStream()
	n, err := w.send(p[buffered:])
	return buffered + n, err
}

// send writes a chunk of a streamed body, blocking until the previous chunks have been sent.
func (w *streamer) send(p []byte) (int, error) {
	return w.writeDeadline.do(func() (int, error) { return w.pipe.Write(p) })
}

// startStream switches to streaming and sends whatever the handler has written so far.
func (w *streamer) startStream() {
	start := w.recordedStart()
	start.rest, w.pipe = io.Pipe()
	w.writeDeadline.interrupt = func() { start.rest.CloseWithError(os.ErrDeadlineExceeded) }
	if !w.sendStart(start) {
		start.rest.Close()
	}
}

func (w *streamer) recordedStart() responseStart {
	encoded := w.recorder.encode()
	return responseStart{
		response:      httpapi.StoredResponse(encoded),
		contentLength: w.recorder.contentLength,
		closeConn:     w.recorder.closeConn,
	}
}

// Flush implements http.Flusher. After the first call, each Write is sent immediately.
func (w *streamer) Flush() { _ = w.FlushError() }

// FlushError is like Flush but returns an error. It is used by http.ResponseController.
func (w *streamer) FlushError() error {
	switch {
	case w.hijacked:
		return http.ErrHijacked
	case w.upgradeResponse != nil:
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
	w.body.readDeadline.set(t)
	return nil
}

// SetWriteDeadline sets the deadline for writing a streamed response. It is used by
// http.ResponseController.
func (w *streamer) SetWriteDeadline(t time.Time) error {
	w.writeDeadline.set(t)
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
	if w.pipe != nil || w.hijacked {
		return nil, nil, http.ErrHijacked
	}
	w.hijacked = true

	result := make(chan net.Conn, 1)
	if !w.sendStart(responseStart{hijack: result}) {
		return nil, nil, net.ErrClosed
	}
	c, ok := <-result
	if !ok {
		return nil, nil, net.ErrClosed
	}

	if w.upgradeResponse != nil {
		_, _ = c.Write(w.upgradeResponse) // the handler will see any error when it next uses c
	}
	return c, bufio.NewReadWriter(bufio.NewReader(c), bufio.NewWriter(c)), nil
}

// finish completes the response after the handler returns or panics.
func (w *streamer) finish(returned bool) {
	switch {
	case w.hijacked:
	case w.pipe != nil && returned:
		w.pipe.Close()
	case w.pipe != nil:
		w.pipe.CloseWithError(io.ErrUnexpectedEOF) // make sure that the client notices the truncation
	case !returned:
		w.sendStart(responseStart{failed: true})
	case w.upgradeResponse != nil:
		if c, _, err := w.Hijack(); err == nil {
			c.Close()
		}
	case w.recorder.truncated(): // stream it, so that Exchange.Send aborts the connection
		w.startStream()
		w.pipe.Close()
	default:
		if w.recorder.isHead && w.recorder.contentLength < 0 && w.recorder.written > 0 {
			w.recorder.contentLength = w.recorder.written
		}
		w.sendStart(w.recordedStart())
	}
}
