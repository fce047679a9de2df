package proxy

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/valyala/fasthttp"
)

var errClientGone = errors.New("the client disconnected")

// forwardResponse relays the backend's response to the client. It reports whether the response is
// being streamed, in which case the server's callback calls finish when it completes.
//
// If a write is still in doubt, the backend's status and body are forwarded, but
// protocol.HeaderOutcome is set to unknown.
func (x *exchange) forwardResponse() (streamed bool) {
	response := &x.buffers.response
	x.record.Status = response.Status
	x.record.Operations = response.Operations
	response.CopyTo(&x.client.Response.Header, httpmsg.Overrides{
		HasSequence: x.hasSeq(),
		InDoubt:     x.dedup.inDoubt,
		ID:          x.buffers.request.ID,
	})

	switch {
	case len(x.buffers.chunks) > 0:
		x.sendChunks()
	case x.attempt.conn == nil: // the body is small and fully buffered
		x.record.Bytes = int64(len(x.attempt.body))
		x.client.Response.SetBody(x.attempt.body)
		return false
	case response.Status == fasthttp.StatusSwitchingProtocols:
		x.tunnel()
	default:
		x.streamResponse()
	}

	x.record.Streamed = true
	return true
}

// sendChunks arranges for the server to forward a large body that has been buffered.
func (x *exchange) sendChunks() {
	x.releaseSeq() // a slow client must not tie up a slot
	x.untrackLongRunning()

	length := x.buffers.response.Length
	write := func(w io.Writer) error {
		for _, chunk := range x.buffers.chunks {
			n, err := w.Write(chunk[:min(len(chunk), length-int(x.record.Bytes))])
			x.record.Bytes += int64(n)
			if err != nil {
				return err
			}
		}
		return nil
	}

	x.client.Send(length, write, func() {
		if x.record.Bytes < int64(length) {
			x.record.Note = "broken: " + errClientStalled.Error()
		}
		x.finish()
	})
}

// streamResponse arranges for the server to forward the response body as it arrives.
func (x *exchange) streamResponse() {
	backend := x.attempt.backend
	x.attempt.conn.Unbind()          // too late to fail over once the client sees part of the response
	x.attempt.deadline = time.Time{} // switch to a per-read idle timeout
	x.releaseSeq()
	x.untrackLongRunning() // watchEviction takes over the accounting

	backend.InFlight.Add(1)
	stopWatching := x.watchEviction()
	var err error
	if x.buffers.response.Length != 0 {
		err = errClientGone // in case the server never calls write
	}

	write := func(w io.Writer) error {
		err = x.copyBody(w)
		if err != nil && x.uploadFailed() {
			err = errUploadFailed
		}
		return err
	}

	x.client.Send(x.buffers.response.Length, write, func() {
		if err == nil {
			x.finishSender()
		}
		if stopWatching() {
			err = errEvicted
		}

		backend.InFlight.Add(-1)
		if err == nil {
			backend.Pool.Release(x.attempt.conn, x.buffers.response.KeepAlive)
			x.attempt.conn = nil
		} else {
			x.record.Note = "broken: " + x.reportStreamError(err)
		}
		x.finish()
	})
}

// errClientStalled means that writing a streamed response to the client failed.
var errClientStalled = errors.New("the client disconnected or read nothing")

// errUploadFailed means that a response was cut short after the client failed to finish its
// request.
var errUploadFailed = errors.New("the client did not send the whole request")

// copyBody copies a streamed response body to w.
func (x *exchange) copyBody(w io.Writer) error {
	buf := copyBufferPool.Get().(*copyBuffer)
	defer copyBufferPool.Put(buf)

	response := &x.buffers.response
	body := response.Body(x.attempt.conn.Reader, len(x.attempt.body))
	data := x.attempt.body
	var readErr error
	for {
		if _, err := w.Write(data); err != nil {
			return fmt.Errorf("%w for %v", errClientStalled, x.settings.Limits.WriteTimeout)
		}
		x.record.Bytes += int64(len(data))
		if readErr != nil {
			break
		}

		var n int
		n, readErr = body.Read(buf[:])
		data = buf[:n]
	}

	switch {
	case readErr == io.EOF && x.record.Bytes < int64(response.Length):
		return io.ErrUnexpectedEOF
	case readErr == io.EOF:
		return nil
	case readErr == http1.ErrBadChunks:
		return fmt.Errorf("%w: chunk", httpmsg.ErrBadResponse)
	}
	return readErr
}

// reportStreamError returns a description of why a response body was cut short. It also logs the
// error, unless the client caused it.
func (x *exchange) reportStreamError(err error) string {
	var cause string
	switch {
	case isAnyOf(err, errClientGone, errClientStalled, errUploadFailed):
		return err.Error()
	case isAnyOf(err, errEvicted, errStranded):
		cause = err.Error()
	case errors.Is(err, os.ErrDeadlineExceeded):
		cause = "the backend sent nothing for " + x.settings.BackendTimeout.String() + " (--backend-timeout)"
	default:
		cause = "the backend" + describeBackendError(err)
	}

	problem := &protocol.Problem{Status: x.record.Status, Code: "response_incomplete", Message: cause}
	x.proxy.Traffic.LogError(x.attempt.backend.Name(), problem, err)
	return cause
}
