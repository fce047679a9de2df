package upstream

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
// Large request bodies are therefore sent from a separate goroutine while the trip reads the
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
func (t *Trip) startSender(conn *pool.Conn) {
	s := &bodySender{conn: conn, timeout: t.req.Timeout, done: make(chan struct{})}
	t.sender = s
	t.phase = sending

	if t.req.Upload == nil {
		go s.run(bytes.NewReader(t.req.Client.Body), false)
	} else {
		go s.run(t.req.Upload, t.req.Client.Head.Length == http1.Chunked)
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
		// response it has started. This must happen after done is closed, so that the trip sees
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
func (t *Trip) uploadFailed() bool {
	s := t.sender
	return s != nil && !s.running() && s.clientErr != nil
}

// checkSender updates the response header deadline once the sender has finished. It reports whether
// a streamed body is still being uploaded, in which case the backend's timeout has not started yet.
func (t *Trip) checkSender(now time.Time) (uploading bool, err error) {
	s := t.sender
	if t.phase != sending {
		return false, nil
	}
	if s.running() {
		return t.req.Upload != nil, nil
	}

	t.phase = waiting
	if s.backendErr != nil {
		t.deadline = now.Add(earlyResponseTimeout)
	} else if t.req.Upload != nil {
		t.deadline = now.Add(t.req.Timeout)
	}
	return false, s.clientErr
}

// idleSinceSent returns how much of the backend's idle time has elapsed since the request was fully
// sent.
func (t *Trip) idleSinceSent(now time.Time, idle time.Duration) time.Duration {
	s := t.sender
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
func (t *Trip) mustFinishBody() bool {
	response := &t.response
	return t.sender.running() && response.Status < fasthttp.StatusMultipleChoices &&
		response.Length != http1.Unframed && string(t.req.Client.Head.Method) != fasthttp.MethodHead
}

// finishSender waits for or aborts the sender once the response is complete. If the body was not
// fully sent, the connection cannot be reused, because the backend would parse the next request as
// the rest of this one.
func (t *Trip) finishSender() {
	s := t.sender
	if s == nil {
		return
	}

	if t.mustFinishBody() {
		<-s.done
	}
	if s.running() || s.clientErr != nil || s.backendErr != nil {
		t.response.KeepAlive = false
		t.abortSender()
	}
}

// abortSender stops the sender if it is running, and discards the resulting errors.
func (t *Trip) abortSender() {
	s := t.sender
	if !s.running() {
		return
	}

	s.conn.AbortWrites()
	t.req.Client.AbortBody()
	<-s.done
	s.clientErr = nil
	s.backendErr = nil
}

// senderError stops the sender and returns its error if it had already failed.
func (t *Trip) senderError() error {
	s := t.sender
	if s == nil {
		return nil
	}
	t.abortSender()
	return cmp.Or(s.clientErr, s.backendErr)
}
