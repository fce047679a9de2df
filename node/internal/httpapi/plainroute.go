package httpapi

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"math"
	"net"
	"net/http"
	"strconv"
	"sync"

	"github.com/dengine/dengine/internal/httpserver"
	"github.com/dengine/dengine/internal/protocol"
)

// streamer is the http.ResponseWriter of an ordinary route. fasthttp sends a response after its
// handler has returned, so the program's handler has a goroutine of its own. It collects a short
// response, and passes any other one through a pipe.
type streamer struct {
	recorder   *recorder
	started    chan responseStart // receives one value: how the response begins
	pipe       *io.PipeWriter     // nil until the response is streamed
	isHijacked bool               // the handler has hijacked the connection
}

// responseStart is how a response begins.
type responseStart struct {
	message   string          // the head, and the whole body unless rest is set
	rest      *io.PipeReader  // the rest of the body
	length    int             // of a body with a rest; negative if it is not known
	hijack    chan<- net.Conn // receives the connection
	hasFailed bool            // the handler has panicked
}

// servePlain answers a request to an ordinary route.
func (a *api) servePlain(x *httpserver.Exchange, r *request, req *http.Request) {
	ctx, cancel := x.Conn().WhileOpen(a.node.Context())
	body := &requestBody{from: x.Stream()}
	req = req.WithContext(ctx)
	req.Body = body
	w := &streamer{recorder: newRecorder(math.MaxInt), started: make(chan responseStart, 1)}
	go func() {
		a.callHandler(&a.routes.mux, w, req, w.finish)
	}()
	var start responseStart
	select {
	case start = <-w.started:
	case <-a.serving.Done(): // the node has waited long enough for its last responses
		start.hasFailed = true
	}
	body.end(x)
	if start.hijack != nil {
		x.Hijack(a.serving, start.hijack, func() {
			close(start.hijack)
			cancel()
		})
		return
	}
	resp := messageResponse(start.message, a.node.AppliedIndex())
	if start.hasFailed {
		resp = a.refuse(errPanic)
		resp.outcome = protocol.OutcomeUnknown
	}
	a.respond(x, r, &resp)
	if start.rest == nil {
		cancel()
		return
	}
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
	})
}

// Header implements http.ResponseWriter.
func (w *streamer) Header() http.Header { return w.recorder.header }

// WriteHeader implements http.ResponseWriter.
func (w *streamer) WriteHeader(status int) { w.recorder.WriteHeader(status) }

// Write implements http.ResponseWriter.
func (w *streamer) Write(p []byte) (int, error) {
	switch {
	case w.isHijacked:
		return 0, http.ErrHijacked
	case w.pipe != nil && len(p) > 0:
		return w.pipe.Write(p)
	}
	n, _ := w.recorder.Write(p[:min(len(p), longBody)]) // it has no limit
	if len(w.recorder.body) < longBody || len(p) == 0 {
		return n, nil
	}
	w.Flush()
	rest, err := w.Write(p[n:])
	return n + rest, err
}

// Flush implements http.Flusher. After the first call, each Write is sent at once.
func (w *streamer) Flush() {
	if w.pipe != nil || w.isHijacked {
		return
	}
	start := responseStart{message: string(w.recorder.message()), length: -1}
	if length, err := strconv.Atoi(w.Header().Get("Content-Length")); err == nil {
		start.length = length
	}
	start.rest, w.pipe = io.Pipe()
	w.started <- start
}

// Hijack implements http.Hijacker.
func (w *streamer) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if w.pipe != nil || w.isHijacked {
		return nil, nil, http.ErrHijacked
	}
	w.isHijacked = true
	result := make(chan net.Conn, 1)
	w.started <- responseStart{hijack: result}
	c, ok := <-result
	if !ok {
		return nil, nil, net.ErrClosed
	}
	return c, bufio.NewReadWriter(bufio.NewReader(c), bufio.NewWriter(c)), nil
}

// finish ends the response after the handler has returned or panicked.
func (w *streamer) finish(hasReturned bool) {
	switch {
	case w.isHijacked:
	case w.pipe == nil:
		w.started <- responseStart{message: string(w.recorder.message()), hasFailed: !hasReturned}
	case hasReturned:
		w.pipe.Close()
	default:
		w.pipe.CloseWithError(io.ErrUnexpectedEOF) // the client must see that a part is missing
	}
}

// requestBody is the body of a request until its response begins, as in package net/http.
type requestBody struct {
	mu   sync.Mutex
	from io.Reader // nil after the end
}

func (b *requestBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.from == nil {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.from.Read(p)
}

func (*requestBody) Close() error { return nil }

// end returns the body to the server. It interrupts a Read that waits for the client.
func (b *requestBody) end(x *httpserver.Exchange) {
	if !b.mu.TryLock() {
		x.AbortBody()
		b.mu.Lock()
	}
	b.from = nil
	b.mu.Unlock()
}
