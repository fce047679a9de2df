package upstream

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"golang.org/x/sys/unix"
)

// quietAfter is how long a streamed response waits for its backend before it detaches from fasthttp to save
// memory. Detaching takes a few microseconds, which ordinary responses should not pay.
const quietAfter = 10 * time.Millisecond

// A bodyRelay forwards a response body as it arrives. It holds buffers only while it has data.
type bodyRelay struct {
	*stream
	trip     *Trip
	body     io.Reader // what follows Trip.body
	detached bool      // see httpserver.ErrDetach
}

// streamResponse arranges for the server to forward the response body as it arrives.
func (t *Trip) streamResponse(done RelayFunc) {
	t.conn.Unbind()        // too late to fail over once the client sees part of the response
	t.untrackLongRunning() // Streams takes over the accounting

	kind := download
	switch {
	case t.response.IsEventStream():
		kind = events
	case t.response.Length < 0:
		kind = openEnded
	}
	r := &bodyRelay{stream: t.openStream(kind), trip: t, body: t.response.Body(t.conn.Reader, len(t.body))}

	var err error
	if t.response.Length != 0 {
		err = ErrClientGone // in case the server never calls write
	}
	write := func(w io.Writer) error {
		err = r.writeTo(w)
		return err
	}

	t.req.Client.Send(t.response.Length, write, func() {
		if err == nil {
			t.finishSender()
		}

		err = cmp.Or(r.close(), err)
		if err == nil {
			r.backend.Pool.Release(t.conn, t.response.KeepAlive)
			t.conn = nil
		}
		done(t.relayed, err)
	})
}

// writeTo is the write function for httpserver.Exchange.Send.
func (r *bodyRelay) writeTo(w io.Writer) error {
	t := r.trip
	if r.detached {
		t.releaseBuffers()
		defer r.client.OnDisconnect(r.clientLeft)()
	} else if _, err := w.Write(t.body); err != nil {
		return r.clientError()
	}
	t.relayed += int64(len(t.body))

	switch err := r.copy(w); {
	case err == io.EOF && t.relayed >= int64(t.response.Length):
		return nil
	case err != httpserver.ErrDetach && t.uploadFailed():
		return ErrUploadFailed
	case err == io.EOF:
		return io.ErrUnexpectedEOF
	case err == http1.ErrBadChunks:
		return fmt.Errorf("%w: chunk", httpmsg.ErrBadResponse)
	default:
		return err
	}
}

// copy forwards the body until it ends, which may be with io.EOF.
func (r *bodyRelay) copy(w io.Writer) error {
	t := r.trip
	for isBulk := false; t.relayed != int64(t.response.Length); {
		if !isBulk {
			if err := r.awaitData(); err != nil && err != io.EOF { // the next read knows whether this EOF is early
				return err
			}
		}

		var b batch
		var err error
		r.conn.Poll(func() { b, err = readBatch(r.body) })
		if b.writeTo(w) != nil {
			return r.clientError()
		}
		t.relayed += int64(b.n)

		if err != nil && !errors.Is(err, unix.EAGAIN) {
			return err
		}
		isBulk = b.n >= bulkBytes // reading on without a wait saves a copy
	}
	return io.EOF
}

// awaitData blocks until the backend has sent more of the body.
func (r *bodyRelay) awaitData() error {
	if r.conn.Reader.Buffered() > 0 {
		return nil
	}

	t := r.trip
	start := time.Now()
	for now := start; ; now = time.Now() {
		remaining := t.req.IdleTimeout - t.idleSinceSent(now, now.Sub(start))
		if remaining <= 0 {
			return os.ErrDeadlineExceeded
		}

		// While the sender reads from the client, the relay can neither detach nor wait for a disconnect.
		isUploading := t.sender.running()
		switch {
		case isUploading:
			remaining = min(remaining, t.nextCheck(now))
		case !r.detached && r.kind == events: // it will be quiet, and many can start at once
			remaining = 0
		case !r.detached:
			remaining = min(remaining, quietAfter)
		}

		err := r.await(now.Add(remaining))
		switch {
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return err
		case isUploading && r.client.ClientGone():
			return ErrClientGone
		case !r.detached && !isUploading:
			r.detached = true
			return httpserver.ErrDetach
		}
	}
}

func (r *bodyRelay) clientError() error {
	return fmt.Errorf("%w for %v", ErrClientStalled, r.trip.req.Limits.WriteTimeout)
}

// releaseBuffers drops what earlier requests may have left in t, before it is tied up for long.
func (t *Trip) releaseBuffers() { t.wire, t.body, t.bodyBuf = nil, nil, nil }
