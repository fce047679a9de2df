package client

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http/httptrace"
	"sync"
	"time"
)

// Withdrawing a write never decides an outcome by itself. A write is reported as not applied only
// if each attempt either got no connection or received a complete rejection from the server. That
// leaves these hazards in net/http:
//
//   - net/http resends requests when a reused connection breaks. A rejection of the second copy
//     would then hide the fact that the first was executed. net/http only resends requests whose
//     body is empty or can be rewound, so the client clears GetBody and gives every write a body: a
//     DELETE carries {}, which nodes ignore, and an empty value goes in a transaction. This also
//     stops proxies that are built on net/http, such as Caddy, from resending it.
//   - The connection might already carry another request. net/http calls GotFirstResponseByte
//     before it can return a connection to its pool. That hook and the withdrawal take the same
//     mutex, and the hook disables the withdrawal. Only the default transport's connections are
//     half-closed, because that transport never multiplexes requests.
//   - A half-closed connection returns to the pool if the response does not say "Connection:
//     close". The kernel sends nothing more on it, so the client marks it, and an attempt that gets
//     a marked connection starts over without counting as sent or failed.
//   - The request might be cut short. A write is withdrawn only after WroteRequest. If net/http had
//     not flushed its buffer by then, the attempt fails and counts as possibly executed.

const (
	// A write is withdrawn when its attempt has a quarter of its time left, clamped to this range.
	// Balancers check for withdrawals every 100 ms.
	minWithdrawLead = 150 * time.Millisecond
	maxWithdrawLead = time.Second

	// minWithdrawTime is the shortest attempt that leaves time for a withdrawal.
	minWithdrawTime = minWithdrawLead * 3 / 2

	// uploadCheckInterval is how often the watchdog checks progress until the request has been
	// delivered.
	uploadCheckInterval = 50 * time.Millisecond
)

var errAttemptTimeout = errors.New("no response in time")

// A watchdog cancels an attempt when it reaches its deadline or stops making progress. If the
// attempt is a write, the watchdog withdraws it shortly beforehand by half-closing the connection.
// A server that is still holding the write then drops it and responds with not-applied.
type watchdog struct {
	cancel   context.CancelCauseFunc
	deadline time.Time // zero means no deadline

	mu sync.Mutex
	delivery
	timer         *time.Timer
	progressLimit time.Duration // how long the attempt may go without progress
	wait          time.Duration // extra time allowed for a long poll's response to start
	socket        net.Conn      // underlying connection, without TLS; nil until we have a usable one
	queued        int           // unacknowledged bytes at the last check
	written       bool
	canWithdraw   bool
}

// delivery describes how far an attempt got.
type delivery struct {
	unsent       bool      // definitely not sent; false if the transport doesn't support tracing
	staleConn    bool      // the transport picked a connection that an earlier write had half-closed
	withdrawn    bool      // the watchdog half-closed the connection
	waitingSince time.Time // when the attempt last made progress, plus any long poll wait
}

// start starts the timer and returns the trace hooks that report progress. If the request is sent
// on a reused connection, the progress limit changes to reusedLimit.
func (w *watchdog) start(reusedLimit time.Duration) *httptrace.ClientTrace {
	w.update(func() { w.timer = time.AfterFunc(min(uploadCheckInterval, time.Until(w.expiry())), w.check) })

	return &httptrace.ClientTrace{
		GetConn:      func(string) { w.update(func() { w.unsent = w.socket == nil }) },
		DNSDone:      func(httptrace.DNSDoneInfo) { w.progress() },
		ConnectDone:  func(string, string, error) { w.progress() },
		GotConn:      func(info httptrace.GotConnInfo) { w.update(func() { w.gotConn(info, reusedLimit) }) },
		WroteRequest: func(httptrace.WroteRequestInfo) { w.update(func() { w.written = true }) },
		GotFirstResponseByte: func() {
			w.update(func() {
				w.canWithdraw = false // the connection may soon belong to another request
				w.wait = 0
			})
		},
	}
}

// update records progress and calls fn with w.mu held.
func (w *watchdog) update(fn func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.withdrawn { // a response to a withdrawal doesn't count as progress
		w.waitingSince = time.Now().Add(w.wait)
	}
	fn()
}

func (w *watchdog) progress() { w.update(func() {}) }

func (w *watchdog) lastProgress() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.waitingSince
}

// gotConn records the connection that the transport picked.
func (w *watchdog) gotConn(info httptrace.GotConnInfo, reusedLimit time.Duration) {
	c := info.Conn
	if tlsConn, ok := c.(*tls.Conn); ok {
		c = tlsConn.NetConn()
	}
	if tcpConn, ok := c.(*conn); ok && tcpConn.halfClosed.Load() {
		w.staleConn = true
		return
	}

	w.socket = c
	w.unsent = false
	if info.Reused {
		w.progressLimit = reusedLimit
	}
}

// expiry returns the time at which the attempt will fail if it makes no further progress.
func (w *watchdog) expiry() time.Time {
	expiry := w.waitingSince.Add(w.progressLimit)
	if !w.deadline.IsZero() && w.deadline.Before(expiry) {
		return w.deadline
	}
	return expiry
}

// check runs when the timer fires. It cancels the attempt or withdraws its write if either is due,
// and schedules the next check.
func (w *watchdog) check() {
	w.mu.Lock()
	defer w.mu.Unlock()

	// On a slow link, the kernel can buffer several seconds of an upload, so watch the send queue
	// for progress too.
	queued := unackedBytes(w.socket)
	if w.queued > 0 && queued != w.queued {
		w.waitingSince = time.Now().Add(w.wait)
	}
	w.queued = queued

	remaining := time.Until(w.expiry())
	total := w.expiry().Sub(w.waitingSince)
	lead := min(max(total/4, minWithdrawLead), maxWithdrawLead)
	tcpConn, canHalfClose := w.socket.(*conn)

	switch {
	case remaining <= 0:
		w.cancel(errAttemptTimeout)
	case !w.written || queued > 0:
		w.timer.Reset(min(remaining, uploadCheckInterval))
	case !w.canWithdraw || !canHalfClose || total < minWithdrawTime:
		w.timer.Reset(remaining)
	case remaining > lead:
		w.timer.Reset(remaining - lead)
	default:
		w.canWithdraw = false
		w.withdrawn = true
		tcpConn.halfClosed.Store(true)
		_ = tcpConn.CloseWrite() // if the connection is broken, the attempt fails anyway
		w.timer.Reset(remaining)
	}
}

// stop stops the watchdog and returns how far the attempt got.
func (w *watchdog) stop() delivery {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.canWithdraw = false // in case a check has already started
	w.timer.Stop()
	return w.delivery
}
