package upstream

import (
	"errors"
	"io"

	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/traffic"
	"github.com/valyala/fasthttp"
)

// These errors, along with ErrStranded, ErrEvicted and those in streams.go, cut a response short through no fault of the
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
