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

// A backend may respond while it reads a request, or instead of reading it. So a long body is sent
// by its own goroutine, and the exchange reads the response concurrently.

// copyBuffer is memory for a part of a long body.
type copyBuffer [message.ShortResponse]byte

var copyBuffers = sync.Pool{New: func() any { return new(copyBuffer) }}

// sender sends the long body of one attempt.
type sender struct {
	conn    *pool.Conn
	timeout time.Duration // for each write
	ended   chan struct{}

	// The following fields may be read after ended is closed.
	endedAt    time.Time
	errClient  error // why the body could not be read
	errBackend error // why it could not be written
}

// startSender begins to send the body, after the head has been sent.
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
		// The backend must not wait for the rest, but a response that has begun may continue. This
		// comes last, so that the exchange knows the cause of what the backend does next.
		_ = s.conn.Conn.CloseWrite() // fails if the connection has been dropped
	}
}

// Write implements io.Writer.
func (s *sender) Write(p []byte) (int, error) {
	_ = s.conn.SetWriteDeadline(time.Now().Add(s.timeout)) // if this fails, so does Write
	n, err := s.conn.Write(p)
	s.errBackend = err
	return n, err
}

// isRunning reports whether the body is being sent. s may be nil.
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

// hasBrokenUpload reports whether the client has failed to send the body.
func (x *exchange) hasBrokenUpload() bool {
	s := x.attempt.sender
	return s != nil && !s.isRunning() && s.errClient != nil
}

// followSender adapts the deadline for the head of the response to the end of the sender. It reports
// whether a streamed body is on its way, so that the backend's time has not begun.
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

// sinceSent returns how long the backend has been silent after it had the whole request. silence is
// how long it has sent nothing.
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

// needsRest reports whether the backend must get the rest of the body even after the end of its
// response: it has accepted the request, and the client believes that.
func (x *exchange) needsRest() bool {
	response := &x.buffers.response
	return x.attempt.sender.isRunning() && response.Status < fasthttp.StatusMultipleChoices &&
		response.Length != http1.Unframed && string(x.client.Head.Method) != fasthttp.MethodHead
}

// endSender ends the sending of the body after a complete response. The connection is not reused
// after an incomplete body, because the backend would read the next request as the rest of this one.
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

// abortSender stops the sender, if it is running, and forgets the errors that this causes.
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

// sendError stops the sender, and returns the error with which it had ended before.
func (x *exchange) sendError() error {
	s := x.attempt.sender
	if s == nil {
		return nil
	}
	x.abortSender()
	return cmp.Or(s.errClient, s.errBackend)
}
