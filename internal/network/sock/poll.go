package sock

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// IsClosed reports whether the other side has closed a TCP connection, or at least its sending
// half. Peeking at the data would not show that behind pipelined requests.
func IsClosed(c net.Conn) bool {
	// endOfStream is POLLRDHUP on Linux. Other systems ignore it, and report POLLHUP instead.
	const endOfStream = 0x2000
	isSet, err := hasEvent(c, unix.POLLHUP|endOfStream)
	// A local CloseRead raises the same event, but leaves the connection established.
	return err != nil || (isSet && !isEstablished(c))
}

// IsReadable reports whether a connection waits in the accept queue of a listener.
func IsReadable(ln net.Listener) bool {
	isSet, _ := hasEvent(ln, unix.POLLIN)
	return isSet
}

// hasEvent reports whether one of the events of poll(2) holds for a socket now.
func hasEvent(socket any, events int16) (isSet bool, err error) {
	conn, ok := socket.(syscall.Conn)
	if !ok {
		return false, syscall.ENOTSOCK
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return false, err
	}
	err = raw.Control(func(fd uintptr) {
		fds := []unix.PollFd{{Fd: int32(fd), Events: events}}
		n, err := unix.Poll(fds, 0)
		for err == syscall.EINTR {
			n, err = unix.Poll(fds, 0)
		}
		isSet = n > 0
	})
	return isSet, err
}
