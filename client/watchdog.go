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

const (
	// A write is withdrawn when a quarter of its attempt's time is left, but within these limits. A
	// balancer checks for withdrawals every 100 ms.
	minWithdrawLead = 150 * time.Millisecond
	maxWithdrawLead = time.Second
	// minWithdrawTime is the shortest attempt that leaves time for a withdrawal.
	minWithdrawTime = minWithdrawLead * 3 / 2
	// uploadCheck is how often a watchdog checks on a request that has not been delivered yet.
	uploadCheck = 50 * time.Millisecond
)

var errSilent = errors.New("no response in time")

// watchdog cancels an attempt at its deadline, or when it stops making progress. Shortly before that,
// it withdraws a write by closing the sending half of the connection: a server that is still holding
// the write then drops it and says so. DESIGN.md explains why this is safe.
type watchdog struct {
	cancel   context.CancelCauseFunc
	deadline time.Time // zero if there is none

	mu sync.Mutex
	delivery
	timer       *time.Timer
	silence     time.Duration // how long the attempt may go without progress
	wait        time.Duration // extra time until the response starts, for a long poll
	socket      net.Conn      // without TLS; nil until the request has a usable connection
	queued      int           // unacknowledged bytes at the last check
	isWritten   bool
	canWithdraw bool
}

// delivery describes how far an attempt got.
type delivery struct {
	isUnsent    bool // the request cannot have left this process; false if the transport does not tell
	gotStale    bool // the transport picked a connection on which an earlier write was withdrawn
	isWithdrawn bool
	silentSince time.Time // in the future while a long poll is waiting
}

// start starts the timer and returns the hooks that report progress. If the request is sent on a
// reused connection, reusedSilence becomes the silence limit.
func (w *watchdog) start(reusedSilence time.Duration) *httptrace.ClientTrace {
	w.update(func() { w.timer = time.AfterFunc(min(uploadCheck, time.Until(w.end())), w.check) })
	return &httptrace.ClientTrace{
		GetConn:      func(string) { w.update(func() { w.isUnsent = w.socket == nil }) },
		DNSDone:      func(httptrace.DNSDoneInfo) { w.progress() },
		ConnectDone:  func(string, string, error) { w.progress() },
		GotConn:      func(info httptrace.GotConnInfo) { w.update(func() { w.use(info, reusedSilence) }) },
		WroteRequest: func(httptrace.WroteRequestInfo) { w.update(func() { w.isWritten = true }) },
		GotFirstResponseByte: func() {
			w.update(func() {
				w.canWithdraw = false // the connection may soon belong to another request
				w.wait = 0
			})
		},
	}
}

// update records progress and calls change with the lock held.
func (w *watchdog) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isWithdrawn { // the response to a withdrawal does not make up for the wait
		w.silentSince = time.Now().Add(w.wait)
	}
	change()
}

func (w *watchdog) progress() { w.update(func() {}) }

// use records the connection that the transport picked.
func (w *watchdog) use(info httptrace.GotConnInfo, reusedSilence time.Duration) {
	c := info.Conn
	if secured, ok := c.(*tls.Conn); ok {
		c = secured.NetConn()
	}
	if own, ok := c.(*conn); ok && own.isHalfClosed.Load() {
		w.gotStale = true
		return
	}
	w.socket = c
	w.isUnsent = false
	if info.Reused {
		w.silence = reusedSilence
	}
}

// end returns when the attempt fails unless it makes progress.
func (w *watchdog) end() time.Time {
	end := w.silentSince.Add(w.silence)
	if !w.deadline.IsZero() && w.deadline.Before(end) {
		return w.deadline
	}
	return end
}

// check cancels the attempt or withdraws its write if it is time to, and schedules the next check.
func (w *watchdog) check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	// The kernel buffers seconds of an upload on a slow link, so writes alone do not show progress.
	queued := unacknowledged(w.socket)
	if w.queued > 0 && queued != w.queued {
		w.silentSince = time.Now().Add(w.wait)
	}
	w.queued = queued

	left := time.Until(w.end())
	total := w.end().Sub(w.silentSince)
	lead := min(max(total/4, minWithdrawLead), maxWithdrawLead)
	own, isOwn := w.socket.(*conn)
	switch {
	case left <= 0:
		w.cancel(errSilent)
	case !w.isWritten || queued > 0:
		w.timer.Reset(min(left, uploadCheck))
	case !w.canWithdraw || !isOwn || total < minWithdrawTime:
		w.timer.Reset(left)
	case left > lead:
		w.timer.Reset(left - lead)
	default:
		w.canWithdraw = false
		w.isWithdrawn = true
		own.isHalfClosed.Store(true)
		_ = own.CloseWrite() // if the connection is broken, the attempt fails anyway
		w.timer.Reset(left)
	}
}

// stop stops the watchdog and returns what it knows about the attempt.
func (w *watchdog) stop() delivery {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.canWithdraw = false // in case a check has already started
	w.timer.Stop()
	return w.delivery
}
