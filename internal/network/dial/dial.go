// Package dial opens TCP connections for nodes, the balancer and health checks. Unlike package net,
// it does not wait a second after a lost SYN, and it connects to known hosts while the DNS is down.
package dial

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

// The pauses between the attempts of Eager. The kernel waits for a second before it sends a lost SYN
// again.
const (
	minRedialPause = 20 * time.Millisecond
	maxRedialPause = 100 * time.Millisecond
)

// redialTime is how long a further attempt of Eager lasts, so that a long wait uses few sockets.
const redialTime = time.Second

// Eager connects to addr as Once does. While its SYN gets no answer, it starts further attempts
// after short pauses, and returns the first result. So it succeeds soon after a network cut has
// ended, and fails soon if a process has just crashed: the first SYN to its port sometimes gets no
// answer.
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
	var newest atomic.Pointer[syscall.RawConn] // the socket of the newest attempt, once it has one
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
		ctx, cancel := context.WithTimeout(ctx, redialTime)
		defer cancel()
		conn, err := Once(ctx, dialer, addr)
		timeout, isNetError := errors.AsType[net.Error](err)
		if !isNetError || !timeout.Timeout() { // only the first attempt reports a timeout
			report(conn, err)
		}
	}
	go func() { report(Once(ctx, dialer, addr)) }()
	for pause := minRedialPause; ; pause = min(2*pause, maxRedialPause) {
		select {
		case r := <-results:
			return r.conn, r.err
		case <-time.After(pause):
		}
		// Only the kernel knows whether the network is slow, or this process. More connections
		// would make a process that lacks CPU time even slower.
		if socket := newest.Load(); socket != nil && !isConnected(*socket) {
			newest.Store(nil)
			go redial()
		}
	}
}

// isConnected reports whether the kernel has completed the handshake of a socket.
func isConnected(socket syscall.RawConn) bool {
	var peer syscall.Sockaddr // stays nil after any error
	_ = socket.Control(func(fd uintptr) { peer, _ = syscall.Getpeername(int(fd)) })
	return peer != nil
}
