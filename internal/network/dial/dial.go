// Package dial opens TCP connections for nodes, the balancer and health checks. Unlike package net,
// it recovers from a lost SYN without waiting a full second, and it can reach known hosts during a
// DNS outage.
package dial

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

// Backoff between Eager's attempts. By comparison, the kernel waits a second before retransmitting
// a lost SYN.
const (
	minRedialDelay = 20 * time.Millisecond
	maxRedialDelay = 100 * time.Millisecond
)

// redialTimeout limits each of Eager's additional attempts, so that sockets don't pile up during a
// long wait.
const redialTimeout = time.Second

// Eager is like Once, but keeps starting parallel attempts while its SYN goes unanswered, and
// returns the first result. This lets it connect quickly after a network partition heals. It also
// fails quickly after a process crashes, when the first SYN to the port is sometimes ignored.
func Eager(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	type result struct {
		conn net.Conn
		err  error
	}
	results := make(chan result)
	done := make(chan struct{})
	defer close(done)

	var newest atomic.Pointer[syscall.RawConn] // the latest attempt's socket, once it has been created
	dialer := &net.Dialer{Control: func(_, _ string, socket syscall.RawConn) error {
		newest.Store(&socket)
		return nil
	}}

	report := func(conn net.Conn, err error) {
		select {
		case results <- result{conn, err}:
		case <-done:
			if err == nil {
				conn.Close()
			}
		}
	}
	redial := func() {
		ctx, cancel := context.WithTimeout(ctx, redialTimeout)
		defer cancel()
		conn, err := Once(ctx, dialer, addr)
		netErr, ok := errors.AsType[net.Error](err)
		if !ok || !netErr.Timeout() { // only the first attempt reports a timeout
			report(conn, err)
		}
	}

	go func() { report(Once(ctx, dialer, addr)) }()
	for delay := minRedialDelay; ; delay = min(2*delay, maxRedialDelay) {
		select {
		case r := <-results:
			return r.conn, r.err
		case <-time.After(delay):
		}

		// Ask the kernel whether the handshake is really still pending. If the delay is because we
		// are starved of CPU, more connections would only make it worse.
		if socket := newest.Load(); socket != nil && !isConnected(*socket) {
			newest.Store(nil)
			go redial()
		}
	}
}

// isConnected reports whether the socket has completed its TCP handshake.
func isConnected(socket syscall.RawConn) bool {
	var peer syscall.Sockaddr // remains nil on error
	_ = socket.Control(func(fd uintptr) { peer, _ = syscall.Getpeername(int(fd)) })
	return peer != nil
}
