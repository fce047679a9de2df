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
	pending, err := pendingEvents(c, hangupEvents)
	// A local CloseRead raises the same event, but leaves the connection established.
	return err != nil || (pending != 0 && !isEstablished(c))
}

// HasPendingConn reports whether a connection is waiting in ln's accept queue.
func HasPendingConn(ln net.Listener) bool {
	pending, _ := pendingEvents(ln, unix.POLLIN)
	return pending != 0
}

// takeError returns the error that c has failed with, unless a read or write has returned it already. Those will
// not see it afterwards. On Linux, a reset that follows the end of the stream gives EPIPE.
func takeError(c net.Conn) (err error) {
	conn, ok := c.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, _ := conn.SyscallConn() // fails only for a nil connection

	_ = raw.Control(func(fd uintptr) { // fails only if the connection is closed
		if poll(fd, 0)&unix.POLLERR == 0 { // SO_ERROR also returns passing errors, such as ICMP messages
			return
		}
		if errno, _ := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ERROR); errno != 0 {
			err = syscall.Errno(errno)
		}
	})
	return err
}

// pendingEvents is like poll for a connection or listener.
func pendingEvents(socket any, events int16) (pending int16, err error) {
	conn, ok := socket.(syscall.Conn)
	if !ok {
		return 0, syscall.ENOTSOCK
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}

	err = raw.Control(func(fd uintptr) { pending = poll(fd, events) })
	return pending, err
}

// poll returns those of the events that are pending on fd, along with POLLERR and POLLHUP, without blocking.
func poll(fd uintptr, events int16) int16 {
	fds := []unix.PollFd{{Fd: int32(fd), Events: events}}
	for {
		if _, err := unix.Poll(fds, 0); err != syscall.EINTR {
			return fds[0].Revents
		}
	}
}
