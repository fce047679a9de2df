package sock

import (
	"cmp"
	"io"
	"net"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// maxSend is the maximum number of bytes in one system call. Until the call returns, the runtime
// cannot take the processor away from the goroutine.
const maxSend = 128 << 10

// socket reads and writes a TCP connection. Its system calls never block, so it does not inform
// Go's scheduler about them. That saves a good part of their cost, and keeps the runtime from
// moving goroutines between threads. A goroutine that has to wait does so in Go's poller as usual,
// with the connection's deadlines. Only one goroutine at a time may read, and only one may write.
type socket struct {
	raw syscall.RawConn

	// These functions are made once, because a closure for each call would allocate. raw.Read and
	// raw.Write call the first two until they return true.
	receive, send func(fd uintptr) (done bool)
	receiveOnce   func(fd uintptr)
	in, out       []byte // buffers of the current Read and Write
	nIn, nOut     int    // number of bytes that were received into in, and sent from out
	errIn, errOut error

	checkHangup func(fd uintptr) // sets hungUp
	hungUp      atomic.Bool      // one of hangupEvents has occurred
}

// newSocket returns nil unless c is a *net.TCPConn. Other types, such as wrappers, may do more than
// read and write.
func newSocket(c net.Conn) *socket {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return nil
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil
	}
	s := &socket{raw: raw}
	s.receive = func(fd uintptr) bool {
		s.nIn, s.errIn = Receive(fd, s.in)
		return s.errIn != unix.EAGAIN
	}
	s.receiveOnce = func(fd uintptr) { s.receive(fd) }
	s.send = func(fd uintptr) bool {
		for s.nOut < len(s.out) && s.errOut == nil {
			var n int
			n, s.errOut = Send(fd, s.out[s.nOut:])
			s.nOut += n
		}
		if s.errOut == unix.EAGAIN {
			s.errOut = nil
			return false
		}
		return true
	}
	s.checkHangup = func(fd uintptr) {
		if poll(fd, hangupEvents) {
			s.hungUp.Store(true)
		}
	}
	return s
}

// Read implements io.Reader.
func (s *socket) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	s.in = p
	err := s.raw.Read(s.receive)
	s.in = nil
	if err != nil {
		return 0, err
	}
	return s.nIn, s.errIn
}

// readNow is Read, but returns EAGAIN instead of waiting, and ignores the deadline.
func (s *socket) readNow(p []byte) (int, error) {
	s.in = p
	err := s.raw.Control(s.receiveOnce)
	s.in = nil
	if err != nil {
		return 0, err
	}
	return s.nIn, s.errIn
}

// Write implements io.Writer.
func (s *socket) Write(p []byte) (int, error) {
	s.out = p
	s.nOut = 0
	s.errOut = nil
	err := s.raw.Write(s.send)
	s.out = nil
	return s.nOut, cmp.Or(err, s.errOut)
}

// Receive reads the data that is available now. It returns EAGAIN if there is none, and io.EOF at
// the end of the stream. p must not be empty.
func Receive(fd uintptr, p []byte) (int, error) {
	n, err := rawCall(unix.SYS_RECVFROM, fd, p, unix.MSG_DONTWAIT)
	received()
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

// Send writes as much of p as the socket accepts now, but at most maxSend bytes. If the socket
// accepts nothing, Send returns EAGAIN. p must not be empty.
func Send(fd uintptr, p []byte) (int, error) {
	sending()
	return rawCall(unix.SYS_SENDTO, fd, p[:min(len(p), maxSend)], unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
}

// rawCall makes a system call without informing Go's scheduler, and repeats it after interrupts by
// signals.
func rawCall(trap, fd uintptr, p []byte, flags uintptr) (int, error) {
	for {
		n, errno := call(trap, fd, p, flags)
		switch errno {
		case 0:
			return int(n), nil
		case unix.EINTR: // try again
		default:
			return 0, errno
		}
	}
}
