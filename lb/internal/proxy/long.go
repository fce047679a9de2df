package proxy

import (
	"errors"
	"math/rand/v2"
	"time"
)

// Long requests must not use all connections to a backend. Requests that are known to be long need
// admission, and get at most half of them. Other requests turn out to be long too late for that. If
// a client's long requests use more than half of the connections while another client waits, a
// streamed response is evicted. Tunnels and requests that wait for a response are never evicted.

// slowAfter is how long a request may use a connection to a backend before it counts as a long one.
const slowAfter = time.Second

var (
	// errTooManyLong means that the requests that are known to be long, or the long requests of this
	// client, have used up their part of a backend's connections.
	errTooManyLong = errors.New("long-running requests are already using too many backend connections")
	// errEvicted means that the balancer has ended a long response because another client needed its
	// connection to the backend.
	errEvicted = errors.New("the client's long-running requests were using more than half of --backend-connections " +
		"while another client was waiting for a connection")
)

// isKnownLong reports whether the request is known to be long before it is sent: a streamed body, a
// switch of protocols or a long poll.
func (x *exchange) isKnownLong() bool { return x.upload != nil || x.isUpgrade() || x.pollTime > 0 }

// admit reports whether the client may use a connection to the backend now. If so, it counts a
// request that is known to be long. While connections are scarce, admit also refuses the short
// requests of a client whose long requests use half of the connections.
func (x *exchange) admit() bool {
	backend := x.attempt.backend
	if !backend.Accepts(x.clientAddr) {
		return false
	}
	if !x.isKnownLong() {
		return true
	}
	x.attempt.isLong = backend.Pool.BeginKnownLong(x.clientAddr)
	return x.attempt.isLong
}

// noteSlow counts a request for which the backend has needed slowAfter. Requests to the nodes' API do
// not count: they may all wait for a leader.
func (x *exchange) noteSlow(now time.Time) {
	if !x.attempt.isLong && x.isAppRequest && now.Sub(x.attempt.began) >= slowAfter {
		x.attempt.isLong = true
		x.attempt.backend.Pool.BeginLong(x.clientAddr)
	}
}

// endLong reverses admit and noteSlow.
func (x *exchange) endLong() {
	switch {
	case !x.attempt.isLong:
	case x.isKnownLong():
		x.attempt.backend.Pool.EndKnownLong(x.clientAddr)
	default:
		x.attempt.backend.Pool.EndLong(x.clientAddr)
	}
	x.attempt.isLong = false
}

// watchEviction counts a request whose response has begun once it has taken slowAfter. From then
// on, it closes both connections if another client needs the one to the backend more: see
// pool.Pool.TryEvict. The caller must call end after the response. The result reports whether the
// connections were closed.
func (x *exchange) watchEviction() (end func() bool) {
	conns := x.attempt.backend.Pool
	conn := x.attempt.conn
	ended := make(chan struct{})
	wasEvicted := false
	timer := time.AfterFunc(slowAfter-time.Since(x.attempt.began), func() {
		conns.BeginLong(x.clientAddr)
		for !conns.TryEvict(x.clientAddr) {
			select {
			case <-ended:
				return
			case <-time.After(rand.N(slowAfter)): // random, so that one of many checks comes soon
			}
		}
		wasEvicted = true
		x.client.Conn().CloseSoon()
		_ = conn.Close()
		<-ended
	})
	return func() bool {
		if !timer.Stop() {
			// The timer's function runs. After it has received this, wasEvicted does not change.
			ended <- struct{}{}
			if !wasEvicted { // otherwise, TryEvict has ended the count
				conns.EndLong(x.clientAddr)
			}
		}
		return wasEvicted
	}
}
