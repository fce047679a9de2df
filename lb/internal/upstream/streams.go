package upstream

import (
	"errors"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"github.com/valyala/fasthttp"
)

var (
	// ErrOutOfTouch ends a stream or a tunnel whose node may be missing changes.
	ErrOutOfTouch = errors.New("the node has been unready or silent for too long, and another one is ready")
	// ErrStopping ends an event stream that would otherwise hold up a restart for the whole drain timeout.
	ErrStopping = errors.New("the balancer is shutting down")
)

// sweepInterval is how often Streams looks at each backend that has streams.
const sweepInterval = 50 * time.Millisecond

// watchMoveDelay is how long a node keeps its watches while reads go elsewhere. After an election, the nodes
// become ready one after another, and the first must not get them all.
const watchMoveDelay = 200 * time.Millisecond

// minPause is how long a response of unknown length must wait for data to count as a stream and not a download.
const minPause = time.Second

// Streams ends streamed responses and tunnels for the reasons that lie outside them. It watches their
// backends, so that thousands of quiet streams need not wake up to do that. The zero value is ready to use.
type Streams struct {
	mu        sync.Mutex
	byBackend map[*routing.Backend]map[*stream]struct{}
	young     map[*stream]struct{} // responses that don't count as long-running yet
	deserted  map[*stream]struct{} // see clientLeft
	isSwept   bool                 // a sweep is scheduled

	avoidedSince map[*routing.Backend]time.Time // see routing.View.ShouldMoveRead
	groups       map[groupKey]*watchGroup
}

type streamKind uint8

const (
	download  streamKind = iota // a response of known length
	openEnded                   // any other response, which may be a download or a stream
	events                      // server-sent events
	watch                       // a node's events, which another node can continue
	tunneled
)

// A stream is a streamed response or a tunnel, as far as other goroutines may use it.
type stream struct {
	all      *Streams
	backend  *routing.Backend
	conn     *pool.Conn
	client   *httpserver.Conn
	addr     netip.Addr // see Request.ClientAddr
	kind     streamKind
	isGet    bool
	isHTTP10 bool
	start    time.Time

	strandedTimeout time.Duration
	waitingSince    atomic.Int64 // for the backend, in nanoseconds since start; zero while it has data to forward
	resumedAt       atomic.Int64 // when the last wait of at least minPause ended, in the same unit; zero if none has

	// Guarded by Streams.mu.
	isTracked bool  // counted as long-running by the backend's pool, and so open to eviction
	cause     error // why it was ended, if it was

	subscriber *subscriber // if not nil, it has taken the place of conn
}

// openStream registers the attempt's response with Streams. The caller must call close.
func (t *Trip) openStream(kind streamKind) *stream {
	head := &t.req.Client.Head
	s := &stream{
		all:             t.env.Streams,
		backend:         t.order.Backend,
		conn:            t.conn,
		client:          t.req.Client.Conn(),
		addr:            t.req.ClientAddr,
		kind:            kind,
		isGet:           string(head.Method) == fasthttp.MethodGet,
		isHTTP10:        head.IsHTTP10,
		start:           t.order.Start,
		strandedTimeout: t.req.StrandedTimeout,
	}
	s.conn.Supervisor = nil
	s.backend.InFlight.Add(1)
	s.all.add(s, &t.env)
	return s
}

// await is like pool.Conn.Await, but lets Streams see for how long the backend has been silent.
func (s *stream) await(deadline time.Time) error {
	s.waitingSince.CompareAndSwap(0, int64(time.Since(s.start)))
	err := s.conn.Await(deadline)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}

	if s.kind == openEnded && s.silence() >= minPause {
		s.resumedAt.Store(int64(time.Since(s.start)))
	}
	s.waitingSince.Store(0)
	return err
}

// silence returns for how long the stream has been waiting for its backend.
func (s *stream) silence() time.Duration {
	since := time.Duration(s.waitingSince.Load())
	if since == 0 {
		return 0
	}
	return time.Since(s.start) - since
}

// isPaused reports whether the stream has been waiting for minPause, or has only just stopped doing so.
// Otherwise, a heartbeat could keep it open for that much longer.
func (s *stream) isPaused() bool {
	if s.silence() >= minPause {
		return true
	}
	at := time.Duration(s.resumedAt.Load())
	return at > 0 && time.Since(s.start)-at < minPause
}

// isStranded reports whether the stream is waiting for an unresponsive backend. It cannot be retried and is
// often silent anyway, so it sits out a short pause.
func (s *stream) isStranded() bool {
	return s.silence() >= s.strandedTimeout && s.backend.UnresponsiveFor(s.strandedTimeout/2)
}

// clientLeft ends the stream as soon as its backend pauses. A client that has only half-closed its connection
// still gets a response that keeps flowing.
func (s *stream) clientLeft() {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	if s.cause == nil {
		s.all.deserted[s] = struct{}{}
	}
}

// end closes both connections, since the stream may be blocked on either, unless it is a watch that can move
// to another node. Streams.mu must be held.
func (s *stream) end(cause error) {
	s.cause = cause
	s.all.remove(s)

	switch {
	case s.kind == watch && (cause == ErrOutOfTouch || cause == ErrStranded || cause == ErrTurnOver):
	case s.isHTTP10: // without chunks, a close would look like the end of the body
		s.client.Reset()
	default:
		s.client.CloseSoon()
	}

	if s.subscriber != nil {
		s.subscriber.leave()
	} else {
		_ = s.conn.Close()
	}
}

// close unregisters the stream, and returns why it was cut short if that was done by end.
func (s *stream) close() error {
	s.backend.InFlight.Add(-1)

	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	s.all.remove(s)
	return s.cause
}

func (all *Streams) add(s *stream, env *Env) {
	all.mu.Lock()
	defer all.mu.Unlock()

	if all.byBackend == nil {
		all.byBackend = make(map[*routing.Backend]map[*stream]struct{})
		all.young = make(map[*stream]struct{})
		all.deserted = make(map[*stream]struct{})
		all.avoidedSince = make(map[*routing.Backend]time.Time)
	}
	if all.byBackend[s.backend] == nil {
		all.byBackend[s.backend] = make(map[*stream]struct{})
	}
	all.byBackend[s.backend][s] = struct{}{}
	if s.kind != tunneled && s.kind != watch { // Trip.admit has counted those
		all.young[s] = struct{}{}
	}

	if !all.isSwept {
		all.scheduleSweep(*env)
	}
}

// remove does nothing if s has been removed already. all.mu must be held.
func (all *Streams) remove(s *stream) {
	delete(all.byBackend[s.backend], s)
	delete(all.young, s)
	delete(all.deserted, s)
	if s.isTracked {
		s.isTracked = false
		s.backend.Pool.UntrackLongRunning(s.addr)
	}
}

// scheduleSweep starts sweeps, which go on for as long as there are streams. all.mu must be held.
func (all *Streams) scheduleSweep(env Env) {
	all.isSwept = true
	time.AfterFunc(sweepInterval, func() {
		all.mu.Lock()
		defer all.mu.Unlock()

		all.sweep(env.Registry.View(), env.Stopping.Load())
		all.isSwept = false
		if len(all.byBackend) > 0 {
			all.scheduleSweep(env)
		}
	})
}

// sweep looks at a backend's streams only if there may be a reason to end some. all.mu must be held.
func (all *Streams) sweep(view *routing.View, isStopping bool) {
	for s := range all.young {
		if time.Since(s.start) >= longRunningThreshold {
			delete(all.young, s)
			s.isTracked = true
			s.backend.Pool.TrackLongRunning(s.addr)
		}
	}

	for s := range all.deserted {
		if s.silence() >= checkInterval(time.Since(s.start)) {
			s.end(ErrClientGone)
		}
	}

	for backend, streams := range all.byBackend {
		isAvoided := view.ShouldMoveRead(backend)
		if !isAvoided {
			delete(all.avoidedSince, backend)
		} else if all.avoidedSince[backend].IsZero() {
			all.avoidedSince[backend] = time.Now()
		}

		writer := view.Writer()
		state := backendState{
			isStopping:  isStopping,
			isReplaced:  backend.UnresponsiveFor(0) && writer != nil && writer != backend,
			isCrowded:   backend.Pool.HasWaiters(),
			isAvoided:   isAvoided && time.Since(all.avoidedSince[backend]) >= watchMoveDelay,
			endsReaders: view.MustClose(backend, arbiter.Listening) != "",
			endsWriters: view.MustClose(backend, arbiter.Finishing) != "",
			endsPaused:  view.MustClose(backend, arbiter.Paused) != "",
		}

		if state != (backendState{}) {
			for s := range streams {
				s.check(state)
			}
		}
		if len(streams) == 0 {
			delete(all.byBackend, backend)
			delete(all.avoidedSince, backend)
		}
	}
}

// A backendState lists the reasons that there may be for ending a backend's streams.
type backendState struct {
	isStopping                           bool // the balancer is, not the backend
	isReplaced                           bool // it is unresponsive, and another backend takes the writes
	isCrowded                            bool // requests are waiting for a connection
	isAvoided                            bool // reads have gone to other backends for watchMoveDelay
	endsReaders, endsWriters, endsPaused bool // see routing.View.MustClose
}

// check ends the stream if state calls for that. Streams.mu must be held.
func (s *stream) check(state backendState) {
	switch {
	case state.isStopping && (s.kind == events || s.kind == watch) && s.isGet:
		s.end(ErrStopping)
	case s.isOutOfTouch(state), state.isAvoided && s.kind == watch:
		s.end(ErrOutOfTouch)
	case state.isReplaced && s.isStranded():
		s.end(ErrStranded)
	case state.isCrowded && s.isTracked && s.backend.Pool.TryEvict(s.addr):
		s.isTracked = false // TryEvict has unregistered it
		s.end(ErrEvicted)
	}
}

// isOutOfTouch reports whether the stream may be missing changes because of its backend's state.
func (s *stream) isOutOfTouch(state backendState) bool {
	switch {
	case s.kind == download:
		return false
	case s.kind == openEnded:
		return state.endsPaused && s.isGet && s.isPaused()
	case s.isGet:
		return state.endsReaders
	}
	return state.endsWriters
}
