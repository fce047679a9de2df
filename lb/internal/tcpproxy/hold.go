package tcpproxy

import (
	"net"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/network/sock"
	"github.com/dengine/dengine/lb/internal/routing"
)

// A holdQueue lines up the connections that are held for one port. Whatever keeps one of them from a backend
// keeps them all, so only the first looks for one, and the others cost no CPU time.
type holdQueue struct {
	turn  chan struct{} // full while a connection is first in line
	freed chan struct{} // signals that a backend has a free connection slot

	mu         sync.Mutex
	dialFailed time.Time // when a connection last ran out of backends to dial
}

func newHoldQueue() *holdQueue {
	return &holdQueue{turn: make(chan struct{}, 1), freed: make(chan struct{}, 1)}
}

// pause delays the next attempt of every connection in line, since their dials would fail too.
func (q *holdQueue) pause() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.dialFailed = time.Now()
}

// freeSlot gives back one of be's connection slots, and wakes the connections that are next in line for it.
func (s *Server) freeSlot(be *routing.Backend) {
	be.Streams.Add(-1)
	for _, q := range []*holdQueue{s.primaryQueue, s.replicaQueue} {
		select {
		case q.freed <- struct{}{}:
		default:
		}
	}
}

// A hold is a client's wait for a backend.
type hold struct {
	server    *Server
	queue     *holdQueue
	client    *net.TCPConn
	firstView *routing.View
	start     time.Time
	deadline  time.Time

	// A client that has given up looks like one that has half-closed, but delivering its command could
	// overwrite a later one. Assume a half-close only if it comes within about retryInterval and there
	// is no failover.
	mayHalfClose bool
	halfClosed   bool // it has done so

	counted bool      // it has waited, and is included in Server.totalHeld
	isFirst bool      // it has the queue's turn
	dropped time.Time // when a backend last accepted the connection and closed it again
}

func (s *Server) newHold(client *net.TCPConn, toReplica bool, timeout time.Duration) *hold {
	queue := s.primaryQueue
	if toReplica {
		queue = s.replicaQueue
	}

	now := time.Now()
	return &hold{
		server: s, queue: queue, client: client, firstView: s.registry.View(),
		start: now, deadline: now.Add(timeout), mayHalfClose: true,
	}
}

// leaveQueue lets the next connection look for a backend.
func (h *hold) leaveQueue() {
	if h.isFirst {
		h.isFirst = false
		<-h.queue.turn
	}
}

// wait blocks until it is worth looking for a backend again, after an attempt that was based on view.
// If the connection must be closed instead, it returns the reason.
func (h *hold) wait(view *routing.View) (reason string) {
	if !time.Now().Before(h.deadline) {
		return NoBackend
	}
	if !h.counted {
		h.counted = true
		h.server.totalHeld.Add(1)
	}

	if !h.isFirst {
		if reason := h.awaitTurn(); reason != "" || !h.isFirst || h.backoff() <= 0 {
			return reason
		}
	}

	// Some obstacles, such as the shutdownGuard, end without an event.
	wake := wakeups{changed: view.Changed, freed: h.queue.freed, after: retryInterval}
	if backoff := h.backoff(); backoff > 0 {
		wake.freed, wake.after = nil, backoff // the failed attempt has freed a slot itself
	}
	return h.sleep(wake)
}

// backoff returns how much longer a failed attempt delays the next one.
func (h *hold) backoff() time.Duration {
	h.queue.mu.Lock()
	defer h.queue.mu.Unlock()
	return retryInterval - min(time.Since(h.dropped), time.Since(h.queue.dialFailed))
}

// awaitTurn blocks until the connection is first in line or its deadline has passed. It returns early
// with a reason if the connection must be closed.
func (h *hold) awaitTurn() (reason string) {
	for reason == "" && !h.isFirst && time.Now().Before(h.deadline) {
		wake := wakeups{turn: h.queue.turn, after: time.Until(h.deadline)}
		if h.halfClosed { // it must not miss a failover
			view := h.server.registry.View()
			if h.isAbandoned(view) {
				return ByClient
			}
			wake.changed = view.Changed
		} else if h.mayHalfClose {
			wake.after = retryInterval
		}
		reason = h.sleep(wake)
	}
	return reason
}

// wakeups lists the events that end a sleep. A nil channel has none.
type wakeups struct {
	turn    chan<- struct{}
	changed <-chan struct{}
	freed   <-chan struct{}
	after   time.Duration
}

// sleep waits for one of the events, the deadline or the client's close. If the connection must then be
// closed, it returns the reason.
func (h *hold) sleep(wake wakeups) (reason string) {
	h.awaitEvent(wake)
	if h.server.ctx.Err() != nil {
		return Shutdown
	}

	if !sock.IsClosed(h.client) {
		h.mayHalfClose = h.mayHalfClose && time.Since(h.start) < retryInterval
		return ""
	}
	if h.isAbandoned(h.server.registry.View()) {
		return ByClient
	}
	h.halfClosed = true
	return ""
}

func (h *hold) awaitEvent(wake wakeups) {
	closed := make(chan struct{})
	if !h.halfClosed {
		stop := sock.New(h.client).OnPeerClosed(func() { close(closed) })
		defer stop()
	}

	select {
	case wake.turn <- struct{}{}:
		h.isFirst = true
	case <-wake.changed:
	case <-wake.freed:
	case <-time.After(min(wake.after, time.Until(h.deadline))):
	case <-closed:
	case <-h.server.ctx.Done():
	}
}

// isAbandoned reports whether the client has given up waiting.
func (h *hold) isAbandoned(view *routing.View) bool {
	return clientGone(h.client, h.mayHalfClose && !view.HasFailoverSince(h.firstView))
}
