package upstream

import (
	"cmp"
	"errors"
	"io"
	"os"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/valyala/fasthttp"
	"golang.org/x/sys/unix"
)

// watchSilence is how long a node can send nothing on a watch before the watch moves. That is longer than the
// 3 s between heartbeats, and shorter than the 6 s after which clients give up.
const watchSilence = 5 * time.Second

// ErrWatchSilent ends a node's stream after watchSilence.
var ErrWatchSilent = errors.New("the node sent no heartbeat")

// ErrWatchOver is returned by a ResumeFunc to complete the response.
var ErrWatchOver = errors.New("the client resumes the watch itself")

// A ResumeFunc runs further attempts on the Trip, and returns nil once one of them has got a watch's stream.
// failure is nil if the last stream was complete, and isEmpty is set if it delivered no event.
type ResumeFunc func(failure error, isEmpty bool) error

// IsWatch reports whether the last attempt's response is a node's stream of changes.
func (t *Trip) IsWatch() bool {
	return t.req.IsWatch && t.response.Status == fasthttp.StatusOK && t.response.IsEventStream()
}

// RelayWatch is like Relay, but joins the streams of one node after another into a single response. That only
// completes with ErrWatchOver, so a client such as curl reports any other end as an error.
func (t *Trip) RelayWatch(resume ResumeFunc, done RelayFunc) {
	r := &watchRelay{trip: t}
	r.events.memory = r

	err := ErrClientGone // in case the server never calls write
	write := func(w io.Writer) error {
		if !t.isWatching {
			t.isWatching = true
			return httpserver.ErrDetach
		}
		t.req.Headers.Reread()
		r.events.out = w
		if err = r.run(resume); errors.Is(err, ErrWatchOver) {
			err = nil
		}
		return err
	}
	t.req.Client.Send(http1.Chunked, write, func() { done(r.events.sent, err) })
}

// A watchRelay forwards a watch.
type watchRelay struct {
	trip   *Trip
	events eventWriter
}

// run returns why the watch cannot go on.
func (r *watchRelay) run(resume ResumeFunc) error {
	t := r.trip
	for {
		before := r.events.sent
		err := r.relayStream()
		r.events.dropUnfinished()

		isFinal := errors.Is(err, ErrClientGone) || errors.Is(err, ErrClientStalled) || errors.Is(err, ErrStopping)
		if isFinal || r.events.isPassing {
			return cmp.Or(err, io.ErrUnexpectedEOF)
		}
		if t.env.Stopping.Load() {
			return ErrStopping
		}

		t.req.Headers.LastEventID = r.events.lastID
		if err := resume(err, r.events.sent == before); err != nil {
			return err
		}
	}
}

// relayStream forwards the current attempt's events. It returns nil if the node completes its response.
func (r *watchRelay) relayStream() error {
	t := r.trip
	t.releaseBuffers()
	s := t.openStream(watch)
	stop := s.client.OnDisconnect(s.clientLeft)
	err := r.copy(s)
	stop()

	if err = cmp.Or(s.close(), err); err == nil {
		s.backend.Pool.Release(t.conn, t.response.KeepAlive)
		t.conn = nil
	}
	t.Discard()
	t.untrackLongRunning()
	return err
}

func (r *watchRelay) copy(s *stream) error {
	body := r.trip.response.Body(s.conn.Reader, 0)
	for isBulk := false; ; {
		if !isBulk {
			err := s.await(time.Now().Add(watchSilence))
			if errors.Is(err, os.ErrDeadlineExceeded) {
				return ErrWatchSilent
			}
			if err != nil && err != io.EOF { // the next read knows whether this EOF is early
				return err
			}
		}

		var b batch
		var err error
		s.conn.Poll(func() { b, err = readBatch(body) })
		if b.writeTo(&r.events) != nil {
			return ErrClientStalled
		}

		switch {
		case err == io.EOF:
			return nil
		case err != nil && !errors.Is(err, unix.EAGAIN):
			return err
		}
		isBulk = b.n >= bulkBytes // reading on without a wait saves a copy
	}
}

// reserve is like Trip.reserveResponse, but for memory that is released before the request ends.
func (r *watchRelay) reserve(bytes int) bool {
	req, shares := r.trip.req, r.trip.env.ResponseShares
	if !shares.TryAcquire(req.ClientAddr, int64(bytes), int64(req.Limits.MemoryBytes/2)) {
		return false
	}
	if !req.Client.Server().Reserve(req.ClientAddr, bytes) {
		shares.Release(req.ClientAddr, int64(bytes))
		return false
	}
	return true
}

func (r *watchRelay) release(bytes int) {
	req := r.trip.req
	r.trip.env.ResponseShares.Release(req.ClientAddr, int64(bytes))
	req.Client.Server().Release(req.ClientAddr, bytes)
}
