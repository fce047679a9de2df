package proxy

import (
	"bytes"
	"cmp"
	"io"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/valyala/fasthttp"
)

// A backend can respond before it has finished reading the request, or without reading it at all.
// Large request bodies are therefore sent from a separate goroutine while the exchange reads the
// response.

type copyBuffer [httpmsg.MaxSmallResponse]byte

var copyBufferPool = sync.Pool{New: func() any { return new(copyBuffer) }}

// A bodySender sends a large or streamed request body for one attempt.
type bodySender struct {
	conn    *pool.Conn
	timeout time.Duration // applies to each write
	done    chan struct{}

	// Valid once done is closed.
	doneAt     time.Time
	clientErr  error // error reading from the client
	backendErr error // error writing to the backend
}

// startSender starts sending the body in the background. The headers must already have been sent.
func (x *exchange) startSender(conn *pool.Conn) {
	s := &bodySender{conn: conn, timeout: x.timeout(), done: make(chan struct{})}
	x.attempt.sender = s
	x.attempt.awaitingSender = true

	if x.upload == nil {
		go s.run(bytes.NewReader(x.client.Body), false)
	} else {
		go s.run(x.upload, x.client.Head.Length == http1.Chunked)
	}
}

func (s *bodySender) run(body io.Reader, chunked bool) {
	var dst io.Writer = s
	chunks := http1.ChunkWriter{To: s}
	if chunked {
		dst = &chunks
	}

	buf := copyBufferPool.Get().(*copyBuffer)
	_, err := io.CopyBuffer(dst, body, buf[:])
	copyBufferPool.Put(buf)
	if err == nil && chunked {
		err = chunks.Close()
	}

	if s.backendErr == nil {
		s.clientErr = err
	}
	truncated := s.clientErr != nil
	s.doneAt = time.Now()
	close(s.done)

	if truncated {
		// Half-close, so that the backend stops waiting for the body but can still finish a
		// response it has started. This must happen after done is closed, so that the exchange sees
		// clientErr before it sees the backend's reaction.
		_ = s.conn.Conn.CloseWrite() // the connection may already be closed
	}
}

// Write implements io.Writer.
func (s *bodySender) Write(p []byte) (int, error) {
	_ = s.conn.SetWriteDeadline(time.Now().Add(s.timeout)) // Write will report any error
	n, err := s.conn.Write(p)
	s.backendErr = err
	return n, err
}

// running reports whether the body is still being sent. s may be nil.
func (s *bodySender) running() bool {
	if s == nil {
		return false
	}
	select {
	case <-s.done:
		return false
	default:
		return true
	}
}

// uploadFailed reports whether reading the request body from the client failed.
func (x *exchange) uploadFailed() bool {
	s := x.attempt.sender
	return s != nil && !s.running() && s.clientErr != nil
}

// checkSender updates the response header deadline once the sender has finished. It reports whether
// a streamed body is still being uploaded, in which case the backend's timeout has not started yet.
func (x *exchange) checkSender(now time.Time) (uploading bool, err error) {
	s := x.attempt.sender
	if !x.attempt.awaitingSender {
		return false, nil
	}
	if s.running() {
		return x.upload != nil, nil
	}

	x.attempt.awaitingSender = false
	if s.backendErr != nil {
		x.attempt.deadline = now.Add(earlyResponseTimeout)
	} else if x.upload != nil {
		x.attempt.deadline = now.Add(x.timeout())
	}
	return false, s.clientErr
}

// idleSinceSent returns how much of the backend's idle time has elapsed since the request was fully
// sent.
func (x *exchange) idleSinceSent(now time.Time, idle time.Duration) time.Duration {
	s := x.attempt.sender
	switch {
	case s == nil:
		return idle
	case s.running():
		return 0
	}
	return min(idle, now.Sub(s.doneAt))
}

// mustFinishBody reports whether the rest of the request body must be sent even after the response
// is complete. If the backend has accepted the request, the client will assume that all of it is
// delivered.
func (x *exchange) mustFinishBody() bool {
	response := &x.buffers.response
	return x.attempt.sender.running() && response.Status < fasthttp.StatusMultipleChoices &&
		response.Length != http1.Unframed && string(x.client.Head.Method) != fasthttp.MethodHead
}

// finishSender waits for or aborts the sender once the response is complete. If the body was not
// fully sent, the connection cannot be reused, because the backend would parse the next request as
// the rest of this one.
func (x *exchange) finishSender() {
	s := x.attempt.sender
	if s == nil {
		return
	}

	if x.mustFinishBody() {
		<-s.done
	}
	if s.running() || s.clientErr != nil || s.backendErr != nil {
		x.buffers.response.KeepAlive = false
		x.abortSender()
	}
}

// abortSender stops the sender if it is running, and discards the resulting errors.
func (x *exchange) abortSender() {
	s := x.attempt.sender
	if !s.running() {
		return
	}

	s.conn.AbortWrites()
	x.client.AbortBody()
	<-s.done
	s.clientErr = nil
	s.backendErr = nil
}

// senderError stops the sender and returns its error if it had already failed.
func (x *exchange) senderError() error {
	s := x.attempt.sender
	if s == nil {
		return nil
	}
	x.abortSender()
	return cmp.Or(s.clientErr, s.backendErr)
}
