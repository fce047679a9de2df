package upstream

import (
	"cmp"
	"errors"
	"io"
	"net/netip"
	"os"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/lb/internal/pool"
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
	r.events.memory = t.eventMemory(t.req.ClientAddr)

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
	pace   pace // of its own streams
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

// relayStream forwards the current attempt's events, or those of a shared stream that takes its place. It
// returns nil if neither the node nor the client has failed.
func (r *watchRelay) relayStream() error {
	t := r.trip
	t.releaseBuffers()
	s := t.openStream(watch)
	group := s.all.joinGroup(groupKey{s.backend, describeWatch(&t.req.Client.Head)})
	stop := s.client.OnDisconnect(s.clientLeft)

	body := t.response.Body(s.conn.Reader, 0)
	err := readWatch(s.conn, body, s.await, func(b batch, goesOn bool) error {
		if r.forward(b) != nil {
			return ErrClientStalled
		}
		if goesOn && r.subscribe(s, group, body) {
			return errSubscribed
		}
		return nil
	})
	if err == errSubscribed {
		t.Discard() // it still counts as long-running, so that there is room for it to resume
		err = r.copyShared(s)
	}
	stop()
	s.all.leaveGroup(group)

	if err = cmp.Or(s.close(), err); err == nil && t.conn != nil {
		s.backend.Pool.Release(t.conn, t.response.KeepAlive)
		t.conn = nil
	}
	t.Discard()
	t.untrackLongRunning()
	return err
}

// forward sends part of the watch's own stream to the client. A client that holds it up for more than half of
// the time is too slow for a shared one.
func (r *watchRelay) forward(b batch) error {
	start := time.Now()
	err := b.writeTo(&r.events)
	end := time.Now()
	r.pace.add(end, 2*end.Sub(start))
	return err
}

// readWatch passes a node's stream to forward as it arrives, until either fails. It returns nil if the node
// completes its response. await is like conn.Await.
func readWatch(conn *pool.Conn, body io.Reader, await func(time.Time) error, forward func(b batch, goesOn bool) error) error {
	for isBulk := false; ; {
		if !isBulk {
			err := await(time.Now().Add(watchSilence))
			if errors.Is(err, os.ErrDeadlineExceeded) {
				return ErrWatchSilent
			}
			if err != nil && err != io.EOF { // the next read knows whether this EOF is early
				return err
			}
		}

		var b batch
		var err error
		conn.Poll(func() { b, err = readBatch(body) })
		goesOn := err == nil || errors.Is(err, unix.EAGAIN)
		if err := forward(b, goesOn); err != nil {
			return err
		}

		switch {
		case err == io.EOF:
			return nil
		case !goesOn:
			return err
		}
		isBulk = b.n >= bulkBytes // reading on without a wait saves a copy
	}
}

// eventMemory is like Trip.reserveResponse, but for memory that is released before the request ends.
type eventMemory struct {
	server *httpserver.Server
	shares *connlimit.Shares
	payer  netip.Addr // zero for the shared streams, which all count as one client
	limit  int64
}

func (t *Trip) eventMemory(payer netip.Addr) eventMemory {
	return eventMemory{t.req.Client.Server(), t.env.ResponseShares, payer, int64(t.req.Limits.MemoryBytes / 2)}
}

func (m eventMemory) reserve(bytes int) bool {
	if !m.shares.TryAcquire(m.payer, int64(bytes), m.limit) {
		return false
	}
	if !m.server.Reserve(m.payer, bytes) {
		m.shares.Release(m.payer, int64(bytes))
		return false
	}
	return true
}

func (m eventMemory) release(bytes int) {
	m.shares.Release(m.payer, int64(bytes))
	m.server.Release(m.payer, bytes)
}
