package proxy

import (
	"errors"
	"os"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// forwardResponse relays the backend's response to the client. It reports whether the response is
// being streamed, in which case the server's callback calls finish when it completes.
func (x *exchange) forwardResponse() (streamed bool) {
	if x.buffers.trip.Forward(&x.record, x.dedup.inDoubt) {
		return false
	}

	x.releaseSeq() // a slow client must not tie up a slot
	x.record.Streamed = true
	x.buffers.trip.Relay(func(sent int64, err error) {
		x.record.Bytes = sent
		if err != nil {
			x.record.Note = "broken: " + x.reportStreamError(err)
		}
		x.finish()
	})
	return true
}

// reportStreamError returns a description of why a response body was cut short. It also logs the
// error, unless the client caused it.
func (x *exchange) reportStreamError(err error) string {
	var cause string
	switch {
	case isAnyOf(err, upstream.ErrClientGone, upstream.ErrClientStalled, upstream.ErrUploadFailed):
		return err.Error()
	case isAnyOf(err, upstream.ErrEvicted, upstream.ErrStranded):
		cause = err.Error()
	case errors.Is(err, os.ErrDeadlineExceeded):
		cause = "the backend sent nothing for " + x.req.settings.BackendTimeout.String() + " (--backend-timeout)"
	default:
		cause = "the backend" + describeBackendError(err)
	}

	problem := &protocol.Problem{Status: x.record.Status, Code: "response_incomplete", Message: cause}
	x.proxy.Traffic.LogError(x.attempt.backend.Name(), problem, err)
	return cause
}
