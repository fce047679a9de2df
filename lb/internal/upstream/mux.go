package upstream

import (
	"os"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/pool"
)

// sendMuxed tries to send the request on a mux. usedMux is false if no mux was available, the node
// declined the request, or a read failed. None of these executes a write, and the caller must
// continue the attempt on a dedicated connection.
func (t *Trip) sendMuxed() (result Result, usedMux bool) {
	chosen := t.order.Mux
	if chosen == nil {
		return result, false
	}
	muxClient := chosen.Client()
	if muxClient == nil {
		return result, false
	}

	t.serialize() // always complete, since only small requests are given a mux
	call := &t.call
	started := len(t.wire) <= protocol.MaxMessage && muxClient.Start(call)
	if !started {
		return result, false
	}

	if !t.req.IsRead && !t.order.Backend.Pool.MayBeLeader(t.order.Epoch) {
		call.Cancel()
		return t.unreachable(pool.ErrNewLeader), true
	}

	call.Send(t.wire)
	var abortErr error
	if t.req.IsRead {
		abortErr = t.awaitMuxedRead(chosen)
	} else {
		call.Wait(time.Until(t.deadline))
	}

	frame, err := call.Finish()
	if err != nil && abortErr != nil {
		result = t.failed(abortErr)
		result.Sent = true
		return result, true
	}
	if err == nil {
		err = t.readMuxResponse(frame)
		if err != nil {
			muxClient.Abort(err) // its other responses can't be trusted either
		}
	}

	if err == nil && t.req.IsRead {
		chosen.Declines.Record(t.response.Status == protocol.StatusDeclined)
	}

	switch {
	case err == nil && t.response.Status != protocol.StatusDeclined:
		chosen.Responses.Add(1)
		return t.responded(), true
	case err == nil, t.req.IsRead:
		// The node asked for a dedicated connection, or a read failed and can be retried on one.
		t.body = nil
		return result, false
	}

	// The mux cannot tell us whether the write was sent, so treat it as in doubt.
	result = t.failed(err)
	result.FailedOnMux = true
	result.Sent = true
	return result, true
}

// awaitMuxedRead blocks until the read completes or the mux has gone too long without a response.
// It returns an error if the read times out or should fail over.
func (t *Trip) awaitMuxedRead(m *pool.Mux) error {
	responses := m.Responses.Load()
	respondedAt := t.order.Start
	for now := t.order.Start; ; {
		if t.call.Wait(min(t.nextCheck(now), t.deadline.Sub(now))) {
			return nil
		}

		now = time.Now()
		if !now.Before(t.deadline) {
			return os.ErrDeadlineExceeded
		}
		if err := t.askWatcher(now); err != nil {
			return err
		}

		if n := m.Responses.Load(); n != responses {
			responses = n
			respondedAt = now
		}
		// This exceeds the timeout for an unresponsive node so that the Watcher gives up first. A new
		// connection would not help in that case.
		limit := max(t.req.MuxTimeout, 2*t.order.Backend.Timeouts.Raise(0))
		if now.Sub(respondedAt) >= limit {
			return nil
		}
	}
}

func (t *Trip) readMuxResponse(frame []byte) (err error) {
	t.body, err = t.response.ReadFrame(frame)
	if err != nil {
		return err
	}
	return t.checkSequence()
}
