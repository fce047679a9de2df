package upstream

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/dengine/dengine/lb/internal/routing"
)

// This file keeps long-running requests from exhausting a backend's connections.
//
// Requests that we know in advance to be long-running go through admission control and are limited
// to half of the connections. For the rest, we find out too late to reject them. Instead, if one
// client's long-running requests hold more than half of the connections while another client is
// waiting, one of its streamed responses is evicted. Tunnels and requests that are still waiting
// for a response are never evicted.
//
// Long polls free their connections every few seconds, so those beyond the limit get turns. A watch
// would keep its own for minutes, so each rejection makes one of them give way.

// longRunningThreshold is how long a request can hold a backend connection before it counts as
// long-running.
const longRunningThreshold = time.Second

const (
	// minWatchTurn is how long a watch keeps its connection at least, which is as long as our clients' polls.
	minWatchTurn = 3 * time.Second

	// maxTurnCandidates limits how many streams are looked at for each rejection.
	maxTurnCandidates = 16
)

var (
	// ErrTurnOver ends a node's stream to a watch because another request needs the connection.
	ErrTurnOver = errors.New("a watch had to give way")
	// ErrLongRunningLimit means that either the known long-running requests as a whole or this
	// client's long-running requests have used up their share of a backend's connections.
	ErrLongRunningLimit = errors.New("long-running requests are already using too many backend connections")
	// ErrEvicted means that a streamed response was aborted to free its backend connection for
	// another client.
	ErrEvicted = errors.New("the client's long-running requests were using more than half of the connections to the backend " +
		"while another client was waiting for a connection")
)

// admit returns nil if the client may use a backend connection now. If it admits a known
// long-running request, it registers it with the pool. When connections are scarce, even short
// requests are rejected if the client's long-running requests hold half of the connections.
func (t *Trip) admit() error {
	backend := t.order.Backend
	isAccepted := backend.Accepts(t.req.ClientAddr)
	if isAccepted && t.req.IsLongRunning {
		t.isLongRunning = backend.Pool.AdmitLongRunning(t.req.ClientAddr)
		isAccepted = t.isLongRunning
	}

	switch {
	case isAccepted:
		return nil
	case t.req.IsLongRunning && t.env.Streams.endTurn(backend, t.req.ClientAddr):
		return fmt.Errorf("%w, so %w", ErrLongRunningLimit, ErrTurnOver)
	}
	return ErrLongRunningLimit
}

// endTurn makes a random watch on backend give way to client, and reports whether it found one. It spares
// those of clients that hold fewer connections.
func (all *Streams) endTurn(backend *routing.Backend, client netip.Addr) bool {
	held := backend.Pool.LongRunningOf(client)
	all.mu.Lock()
	defer all.mu.Unlock()

	candidates := 0
	for s := range all.byBackend[backend] {
		if s.kind == watch && time.Since(s.start) >= minWatchTurn && backend.Pool.LongRunningOf(s.addr) >= held {
			s.end(ErrTurnOver)
			return true
		}
		if candidates++; candidates == maxTurnCandidates {
			break
		}
	}
	return false
}

// trackLongRunning registers an app request as long-running once the attempt has taken
// longRunningThreshold. Node API requests are exempt because they could all be waiting for a
// leader.
func (t *Trip) trackLongRunning(now time.Time) {
	if !t.isLongRunning && t.req.Target != NodeAPI && now.Sub(t.order.Start) >= longRunningThreshold {
		t.isLongRunning = true
		t.order.Backend.Pool.TrackLongRunning(t.req.ClientAddr)
	}
}

// untrackLongRunning undoes the registration made by admit or trackLongRunning.
func (t *Trip) untrackLongRunning() {
	switch {
	case !t.isLongRunning:
	case t.req.IsLongRunning:
		t.order.Backend.Pool.ReleaseLongRunning(t.req.ClientAddr)
	default:
		t.order.Backend.Pool.UntrackLongRunning(t.req.ClientAddr)
	}
	t.isLongRunning = false
}
