package sock

import (
	"cmp"
	"io"
	"net"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// maxSend limits the bytes sent per system call, because the goroutine cannot be preempted until
// the call returns.
const maxSend = 128 << 10

// socket performs I/O on a TCP connection using raw system calls. Since they never block, there is
// no need to notify the Go scheduler, which makes them considerably cheaper and avoids moving
// goroutines between threads. Waiting still goes through the runtime's poller and respects the
// connection's deadlines. It supports one reader and one writer at a time.
type socket struct {
	raw syscall.RawConn

	// These closures are created once to avoid an allocation per call. raw.Read and raw.Write call
	// receive and send, respectively, until they return true.
	receive, send func(fd uintptr) (done bool)
	receiveOnce   func(fd uintptr)
	in, out       []byte // buffers passed to the current Read and Write
	nIn, nOut     int    // bytes transferred by the current Read and Write
	errIn, errOut error

	checkHangup func(fd uintptr) // sets hungUp
	hungUp      atomic.Bool      // one of hangupEvents has occurred
}

// newSocket returns nil unless c is a *net.TCPConn. We can't bypass other types, since a wrapper
// may do more than just read and write.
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
		if poll(fd, hangupEvents) != 0 {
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

// readNow is like Read but returns EAGAIN instead of blocking. It ignores the deadline.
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

// Receive reads from fd without blocking. It returns EAGAIN if no data is available and io.EOF at
// the end of the stream. p must not be empty.
func Receive(fd uintptr, p []byte) (int, error) {
	n, err := ignoringEINTR(unix.SYS_RECVFROM, fd, p, unix.MSG_DONTWAIT)
	raceAcquire()
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

// Send writes up to maxSend bytes of p without blocking. It returns EAGAIN if the socket's buffer
// is full. p must not be empty.
func Send(fd uintptr, p []byte) (int, error) {
	raceRelease()
	return ignoringEINTR(unix.SYS_SENDTO, fd, p[:min(len(p), maxSend)], unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
}

// WriteNow writes as much of p as the kernel takes without waiting, and returns how much that was. It
// writes nothing unless c is a *net.TCPConn. If the connection has failed, writing the rest fails too.
func WriteNow(c net.Conn, p []byte) (sent int) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return 0
	}
	raw, _ := tcp.SyscallConn() // fails only for a nil connection

	_ = raw.Write(func(fd uintptr) bool {
		for sent < len(p) {
			n, err := Send(fd, p[sent:])
			if err != nil {
				break
			}
			sent += n
		}
		return true
	})
	return sent
}

// ignoringEINTR calls rawIO, retrying if it is interrupted by a signal.
func ignoringEINTR(trap, fd uintptr, p []byte, flags uintptr) (int, error) {
	for {
		n, errno := rawIO(trap, fd, p, flags)
		switch errno {
		case 0:
			return int(n), nil
		case unix.EINTR: // try again
		default:
			return 0, errno
		}
	}
}
