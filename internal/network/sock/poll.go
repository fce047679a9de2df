package sock

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// hangupEvents signal the end of the stream. 0x2000 is POLLRDHUP on Linux; other systems ignore it
// and report POLLHUP instead.
const hangupEvents = unix.POLLHUP | 0x2000

// PeerClosed is like [IsClosed] but does not allocate while a TCP connection is open. It is safe to
// call from any goroutine.
func (c *Conn) PeerClosed() bool {
	if s := c.socket; s != nil {
		if err := s.raw.Control(s.checkHangup); err == nil && !s.hungUp.Load() {
			return false
		}
	}
	return IsClosed(c.Conn)
}

// IsClosed reports whether the peer has closed or half-closed a TCP connection. Unlike peeking, it
// works even if pipelined requests are still unread.
func IsClosed(c net.Conn) bool {
	pending, err := hasEvent(c, hangupEvents)
	// A local CloseRead raises the same event, but leaves the connection established.
	return err != nil || (pending && !isEstablished(c))
}

// HasPendingConn reports whether a connection is waiting in ln's accept queue.
func HasPendingConn(ln net.Listener) bool {
	pending, _ := hasEvent(ln, unix.POLLIN)
	return pending
}

// hasEvent reports whether any of the given poll(2) events is pending on socket.
func hasEvent(socket any, events int16) (pending bool, err error) {
	conn, ok := socket.(syscall.Conn)
	if !ok {
		return false, syscall.ENOTSOCK
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return false, err
	}

	err = raw.Control(func(fd uintptr) { pending = poll(fd, events) })
	return pending, err
}

// poll reports whether any of the events is pending on fd, without blocking.
func poll(fd uintptr, events int16) bool {
	fds := []unix.PollFd{{Fd: int32(fd), Events: events}}
	for {
		if n, err := unix.Poll(fds, 0); err != syscall.EINTR {
			return n > 0
		}
	}
}
