package upstream

import (
	"errors"
	"fmt"
	"io"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/traffic"
	"github.com/valyala/fasthttp"
)

// These errors, along with ErrStranded and ErrEvicted, cut a response short through no fault of the
// connection to the backend.
var (
	ErrClientGone    = errors.New("the client disconnected")
	ErrClientStalled = errors.New("the client disconnected or read nothing")
	ErrUploadFailed  = errors.New("the client did not send the whole request")
)

// Forward copies the last attempt's status and headers to the client's response, along with the body
// if it is small and fully buffered. If it returns false, the caller must call Relay for the rest.
//
// If inDoubt is true, protocol.HeaderOutcome is set to unknown, whatever the backend said.
func (t *Trip) Forward(record *traffic.Record, inDoubt bool) (complete bool) {
	record.Status = t.response.Status
	record.Operations = t.response.Operations
	t.response.CopyTo(&t.req.Client.Response.Header, httpmsg.Overrides{
		HasSequence: t.order.Sequence != 0,
		InDoubt:     inDoubt,
		ID:          t.req.Headers.ID,
	})
	if len(t.chunks) > 0 || t.conn != nil {
		return false
	}

	record.Bytes = int64(len(t.body))
	t.req.Client.Response.SetBody(t.body)
	return true
}

// A RelayFunc is told how many bytes of a response body were sent to the client, and why the rest
// were not.
type RelayFunc func(sent int64, err error)

// Relay arranges for the server to send the response body, or to open a tunnel, once its handler has
// returned. The server calls done at the end. The Watcher is no longer consulted, because the request
// cannot be retried.
func (t *Trip) Relay(done RelayFunc) {
	switch {
	case len(t.chunks) > 0:
		t.sendChunks(done)
	case t.response.Status == fasthttp.StatusSwitchingProtocols:
		t.tunnel(done)
	default:
		t.streamResponse(done)
	}
}

// sendChunks arranges for the server to forward a large body that has been buffered.
func (t *Trip) sendChunks(done RelayFunc) {
	t.untrackLongRunning()

	length := t.response.Length
	write := func(w io.Writer) error {
		for _, chunk := range t.chunks {
			n, err := w.Write(chunk[:min(len(chunk), length-int(t.relayed))])
			t.relayed += int64(n)
			if err != nil {
				return err
			}
		}
		return nil
	}

	t.req.Client.Send(length, write, func() {
		var err error
		if t.relayed < int64(length) {
			err = ErrClientStalled
		}
		done(t.relayed, err)
	})
}

// streamResponse arranges for the server to forward the response body as it arrives.
func (t *Trip) streamResponse(done RelayFunc) {
	backend := t.order.Backend
	t.conn.Unbind() // too late to fail over once the client sees part of the response
	t.phase = streaming
	t.untrackLongRunning() // watchEviction takes over the accounting

	backend.InFlight.Add(1)
	stopWatching := t.watchEviction()
	var err error
	if t.response.Length != 0 {
		err = ErrClientGone // in case the server never calls write
	}

	write := func(w io.Writer) error {
		err = t.copyBody(w)
		if err != nil && t.uploadFailed() {
			err = ErrUploadFailed
		}
		return err
	}

	t.req.Client.Send(t.response.Length, write, func() {
		if err == nil {
			t.finishSender()
		}
		if stopWatching() {
			err = ErrEvicted
		}

		backend.InFlight.Add(-1)
		if err == nil {
			backend.Pool.Release(t.conn, t.response.KeepAlive)
			t.conn = nil
		}
		done(t.relayed, err)
	})
}

// copyBody copies a streamed response body to w.
func (t *Trip) copyBody(w io.Writer) error {
	buf := copyBufferPool.Get().(*copyBuffer)
	defer copyBufferPool.Put(buf)

	response := &t.response
	body := response.Body(t.conn.Reader, len(t.body))
	data := t.body
	var readErr error
	for {
		if _, err := w.Write(data); err != nil {
			return fmt.Errorf("%w for %v", ErrClientStalled, t.req.Limits.WriteTimeout)
		}
		t.relayed += int64(len(data))
		if readErr != nil {
			break
		}

		var n int
		n, readErr = body.Read(buf[:])
		data = buf[:n]
	}

	switch {
	case readErr == io.EOF && t.relayed < int64(response.Length):
		return io.ErrUnexpectedEOF
	case readErr == io.EOF:
		return nil
	case readErr == http1.ErrBadChunks:
		return fmt.Errorf("%w: chunk", httpmsg.ErrBadResponse)
	}
	return readErr
}
