package proxy

import (
	"errors"
	"math/rand/v2"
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
	// errLongRunningLimit means that either the known long-running requests as a whole or this
	// client's long-running requests have used up their share of a backend's connections.
	errLongRunningLimit = errors.New("long-running requests are already using too many backend connections")
	// errEvicted means that a streamed response was aborted to free its backend connection for
	// another client.
	errEvicted = errors.New("the client's long-running requests were using more than half of --backend-connections " +
		"while another client was waiting for a connection")
)

// knownLongRunning reports whether we can tell in advance that the request will be long-running, as
// with streamed uploads, protocol upgrades and long polls.
func (x *exchange) knownLongRunning() bool { return x.upload != nil || x.isUpgrade() || x.pollWait > 0 }

// admit reports whether the client may use a backend connection now. If it admits a known
// long-running request, it registers it with the pool. When connections are scarce, even short
// requests are rejected if the client's long-running requests hold half of the connections.
func (x *exchange) admit() bool {
	backend := x.attempt.backend
	if !backend.Accepts(x.clientAddr) {
		return false
	}
	if !x.knownLongRunning() {
		return true
	}

	x.attempt.longRunning = backend.Pool.AdmitLongRunning(x.clientAddr)
	return x.attempt.longRunning
}

// trackLongRunning registers an app request as long-running once the attempt has taken
// longRunningThreshold. Node API requests are exempt because they could all be waiting for a
// leader.
func (x *exchange) trackLongRunning(now time.Time) {
	if !x.attempt.longRunning && x.isAppRequest && now.Sub(x.attempt.start) >= longRunningThreshold {
		x.attempt.longRunning = true
		x.attempt.backend.Pool.TrackLongRunning(x.clientAddr)
	}
}

// untrackLongRunning undoes the registration made by admit or trackLongRunning.
func (x *exchange) untrackLongRunning() {
	switch {
	case !x.attempt.longRunning:
	case x.knownLongRunning():
		x.attempt.backend.Pool.ReleaseLongRunning(x.clientAddr)
	default:
		x.attempt.backend.Pool.UntrackLongRunning(x.clientAddr)
	}
	x.attempt.longRunning = false
}

// watchEviction registers a streamed response as long-running once the attempt has taken
// longRunningThreshold. From then on the response can be evicted in favour of another client (see
// pool.Pool.TryEvict), which closes both the client and backend connections.
//
// The caller must call stop when the response is done. stop reports whether it was evicted.
func (x *exchange) watchEviction() (stop func() bool) {
	conns := x.attempt.backend.Pool
	conn := x.attempt.conn
	done := make(chan struct{})
	evicted := false

	timer := time.AfterFunc(longRunningThreshold-time.Since(x.attempt.start), func() {
		conns.TrackLongRunning(x.clientAddr)
		for !conns.TryEvict(x.clientAddr) {
			select {
			case <-done:
				return
			case <-time.After(rand.N(longRunningThreshold)): // jitter, so that one of the many watchers checks soon
			}
		}

		evicted = true
		x.client.Conn().CloseSoon()
		_ = conn.Close()
		<-done
	})

	return func() bool {
		if !timer.Stop() {
			// The callback has started. Once it receives from done, evicted is safe to read.
			done <- struct{}{}
			if !evicted { // otherwise TryEvict has already unregistered the request
				conns.UntrackLongRunning(x.clientAddr)
			}
		}
		return evicted
	}
}
