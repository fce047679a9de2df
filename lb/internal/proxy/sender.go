package proxy

import (
	"bytes"
	"cmp"
	"io"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/lb/internal/message"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/valyala/fasthttp"
)

// A backend can respond before it has finished reading the request, or without reading it at all.
// Large request bodies are therefore sent from a separate goroutine while the exchange reads the
// response.

type copyBuffer [message.ShortResponse]byte

var copyBuffers = sync.Pool{New: func() any { return new(copyBuffer) }}

// A bodySender sends a large or streamed request body for one attempt.
type sender struct {
	conn    *pool.Conn
	timeout time.Duration // applies to each write
	ended   chan struct{}

	// Valid once done is closed.
	endedAt    time.Time
	errClient  error // error reading from the client
	errBackend error // error writing to the backend
}

// startSender starts sending the body in the background. The headers must already have been sent.
func (x *exchange) startSender(conn *pool.Conn) {
	s := &sender{conn: conn, timeout: x.timeout(), ended: make(chan struct{})}
	x.attempt.sender = s
	x.attempt.awaitsSender = true

	if x.upload == nil {
		go s.run(bytes.NewReader(x.client.Body), false)
	} else {
		go s.run(x.upload, x.client.Head.Length == http1.Chunked)
	}
}

func (s *sender) run(body io.Reader, isChunked bool) {
	var to io.Writer = s
	chunks := http1.ChunkWriter{To: s}
	if isChunked {
		to = &chunks
	}

	buf := copyBuffers.Get().(*copyBuffer)
	_, err := io.CopyBuffer(to, body, buf[:])
	copyBuffers.Put(buf)
	if err == nil && isChunked {
		err = chunks.Close()
	}

	if s.errBackend == nil {
		s.errClient = err
	}
	isCutOff := s.errClient != nil
	s.endedAt = time.Now()
	close(s.ended)

	if isCutOff {
		// Half-close, so that the backend stops waiting for the body but can still finish a
		// response it has started. This must happen after done is closed, so that the exchange sees
		// clientErr before it sees the backend's reaction.
		_ = s.conn.Conn.CloseWrite() // the connection may already be closed
	}
}

// Write implements io.Writer.
func (s *sender) Write(p []byte) (int, error) {
	_ = s.conn.SetWriteDeadline(time.Now().Add(s.timeout)) // Write will report any error
	n, err := s.conn.Write(p)
	s.errBackend = err
	return n, err
}

// running reports whether the body is still being sent. s may be nil.
func (s *sender) isRunning() bool {
	if s == nil {
		return false
	}
	select {
	case <-s.ended:
		return false
	default:
		return true
	}
}

// uploadFailed reports whether reading the request body from the client failed.
func (x *exchange) hasBrokenUpload() bool {
	s := x.attempt.sender
	return s != nil && !s.isRunning() && s.errClient != nil
}

// checkSender updates the response header deadline once the sender has finished. It reports whether
// a streamed body is still being uploaded, in which case the backend's timeout has not started yet.
func (x *exchange) followSender(now time.Time) (isUploading bool, err error) {
	s := x.attempt.sender
	if !x.attempt.awaitsSender {
		return false, nil
	}
	if s.isRunning() {
		return x.upload != nil, nil
	}

	x.attempt.awaitsSender = false
	if s.errBackend != nil {
		x.attempt.deadline = now.Add(earlyResponseTimeout)
	} else if x.upload != nil {
		x.attempt.deadline = now.Add(x.timeout())
	}
	return false, s.errClient
}

// idleSinceSent returns how much of the backend's idle time has elapsed since the request was fully
// sent.
func (x *exchange) sinceSent(now time.Time, silence time.Duration) time.Duration {
	s := x.attempt.sender
	switch {
	case s == nil:
		return silence
	case s.isRunning():
		return 0
	}
	return min(silence, now.Sub(s.endedAt))
}

// mustFinishBody reports whether the rest of the request body must be sent even after the response
// is complete. If the backend has accepted the request, the client will assume that all of it is
// delivered.
func (x *exchange) needsRest() bool {
	response := &x.buffers.response
	return x.attempt.sender.isRunning() && response.Status < fasthttp.StatusMultipleChoices &&
		response.Length != http1.Unframed && string(x.client.Head.Method) != fasthttp.MethodHead
}

// finishSender waits for or aborts the sender once the response is complete. If the body was not
// fully sent, the connection cannot be reused, because the backend would parse the next request as
// the rest of this one.
func (x *exchange) endSender() {
	s := x.attempt.sender
	if s == nil {
		return
	}

	if x.needsRest() {
		<-s.ended
	}
	if s.isRunning() || s.errClient != nil || s.errBackend != nil {
		x.buffers.response.KeepsAlive = false
		x.abortSender()
	}
}

// abortSender stops the sender if it is running, and discards the resulting errors.
func (x *exchange) abortSender() {
	s := x.attempt.sender
	if !s.isRunning() {
		return
	}

	s.conn.AbortWrites()
	x.client.AbortBody()
	<-s.ended
	s.errClient = nil
	s.errBackend = nil
}

// senderError stops the sender and returns its error if it had already failed.
func (x *exchange) sendError() error {
	s := x.attempt.sender
	if s == nil {
		return nil
	}
	x.abortSender()
	return cmp.Or(s.errClient, s.errBackend)
}
