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
	// A write is withdrawn when its attempt has a quarter of its time left, clamped to this range.
	// Balancers check for withdrawals every 100 ms.
	minWithdrawLead = 150 * time.Millisecond
	maxWithdrawLead = time.Second

	// minWithdrawTime is the shortest attempt that leaves time for a withdrawal.
	minWithdrawTime = minWithdrawLead * 3 / 2

	// uploadCheckInterval is how often the watchdog checks progress until the request has been
	// delivered.
	uploadCheck = 50 * time.Millisecond
)

var errSilent = errors.New("no response in time")

// A watchdog cancels an attempt when it reaches its deadline or stops making progress. If the
// attempt is a write, the watchdog withdraws it shortly beforehand by half-closing the connection.
// A server that is still holding the write then drops it and responds with not-applied. See
// DESIGN.md for why this is safe.
type watchdog struct {
	cancel   context.CancelCauseFunc
	deadline time.Time // zero means no deadline

	mu sync.Mutex
	delivery
	timer       *time.Timer
	silence     time.Duration // how long the attempt may go without progress
	wait        time.Duration // extra time allowed for a long poll's response to start
	socket      net.Conn      // underlying connection, without TLS; nil until we have a usable one
	queued      int           // unacknowledged bytes at the last check
	isWritten   bool
	canWithdraw bool
}

// delivery describes how far an attempt got.
type delivery struct {
	isUnsent    bool      // definitely not sent; false if the transport doesn't support tracing
	gotStale    bool      // the transport picked a connection that an earlier write had half-closed
	isWithdrawn bool      // the watchdog half-closed the connection
	silentSince time.Time // when the attempt last made progress, plus any long poll wait
}

// start starts the timer and returns the trace hooks that report progress. If the request is sent
// on a reused connection, the progress limit changes to reusedLimit.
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

// update records progress and calls fn with w.mu held.
func (w *watchdog) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isWithdrawn { // a response to a withdrawal doesn't count as progress
		w.silentSince = time.Now().Add(w.wait)
	}
	change()
}

func (w *watchdog) progress() { w.update(func() {}) }

// gotConn records the connection that the transport picked.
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

// expiry returns the time at which the attempt will fail if it makes no further progress.
func (w *watchdog) end() time.Time {
	end := w.silentSince.Add(w.silence)
	if !w.deadline.IsZero() && w.deadline.Before(end) {
		return w.deadline
	}
	return end
}

// check runs when the timer fires. It cancels the attempt or withdraws its write if either is due,
// and schedules the next check.
func (w *watchdog) check() {
	w.mu.Lock()
	defer w.mu.Unlock()

	// On a slow link, the kernel can buffer several seconds of an upload, so watch the send queue
	// for progress too.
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

// stop stops the watchdog and returns how far the attempt got.
func (w *watchdog) stop() delivery {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.canWithdraw = false // in case a check has already started
	w.timer.Stop()
	return w.delivery
}
