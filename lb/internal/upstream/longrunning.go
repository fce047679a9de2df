package upstream

import (
	"errors"
	"time"
)

// This file keeps long-running requests from exhausting a backend's connections.
//
// Requests that we know in advance to be long-running go through admission control and are limited
// to half of the connections. For the rest, we find out too late to reject them. Instead, if one
// client's long-running requests hold more than half of the connections while another client is
// waiting, one of its streamed responses is evicted. Tunnels and requests that are still waiting
// for a response are never evicted.

// longRunningThreshold is how long a request can hold a backend connection before it counts as
// long-running.
const longRunningThreshold = time.Second

var (
	// ErrLongRunningLimit means that either the known long-running requests as a whole or this
	// client's long-running requests have used up their share of a backend's connections.
	ErrLongRunningLimit = errors.New("long-running requests are already using too many backend connections")
	// ErrEvicted means that a streamed response was aborted to free its backend connection for
	// another client.
	ErrEvicted = errors.New("the client's long-running requests were using more than half of the connections to the backend " +
		"while another client was waiting for a connection")
)

// admit reports whether the client may use a backend connection now. If it admits a known
// long-running request, it registers it with the pool. When connections are scarce, even short
// requests are rejected if the client's long-running requests hold half of the connections.
func (t *Trip) admit() bool {
	backend := t.order.Backend
	if !backend.Accepts(t.req.ClientAddr) {
		return false
	}
	if !t.req.IsLongRunning {
		return true
	}

	t.isLongRunning = backend.Pool.AdmitLongRunning(t.req.ClientAddr)
	return t.isLongRunning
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
