package benchmark

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"strconv"
	"syscall"
	"time"
	"unsafe"

	"github.com/dengine/dengine/internal/network/sock"
)

// conn is the client's side of an HTTP connection. Go's runtime does not know the socket, because
// its poller may report events up to a millisecond late when there are few of them.
type conn struct {
	fd     int
	head   []byte // the beginning of the current response's head, until the head is complete
	rest   int    // bytes of the current response's body that are still missing; -1 until the head is complete
	unsent []byte // bytes of requests that the kernel had no room for
}

// dialConn connects to an IPv4 address with a port.
func dialConn(addr string) (*conn, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, err
	}
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	c := &conn{fd: fd, rest: -1}
	err = errors.Join(
		os.NewSyscallError("connect", syscall.Connect(fd, &syscall.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().As4()})),
		os.NewSyscallError("TCP_NODELAY", syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_NODELAY, 1)),
		os.NewSyscallError("non-blocking", syscall.SetNonblock(fd, true)),
	)
	if err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

func (c *conn) close() { _ = syscall.Close(c.fd) }

// send sends as much as the kernel takes, and keeps the rest in c.unsent. The argument may be
// c.unsent itself.
func (c *conn) send(requests []byte) error {
	n, err := sock.Send(uintptr(c.fd), requests)
	if err != nil && err != syscall.EAGAIN {
		return os.NewSyscallError("write", err)
	}
	c.unsent = append(c.unsent[:0], requests[n:]...)
	return nil
}

// receive reads what has arrived, up to the size of buf. If nothing has arrived, the result is empty.
func (c *conn) receive(buf []byte) ([]byte, error) {
	n, err := sock.Receive(uintptr(c.fd), buf)
	switch {
	case err == syscall.EAGAIN:
		return nil, nil
	case err == io.EOF:
		return nil, errors.New("the server closed the connection before the response was complete")
	case err != nil:
		return nil, os.NewSyscallError("read", err)
	}
	return buf[:n], nil
}

// take reads b as the continuation of the current response. It reports whether the response is now
// complete, and returns the bytes of b that follow the response. The body must have at least
// minBody bytes.
func (c *conn) take(b []byte, minBody int) (complete bool, following []byte, err error) {
	if c.rest < 0 {
		head := b
		if len(c.head) > 0 {
			c.head = append(c.head, b...)
			head = c.head
		}
		end := bytes.Index(head, []byte("\r\n\r\n"))
		if end < 0 {
			return false, nil, c.keep(head)
		}
		if c.rest, err = bodyLength(head[:end]); err != nil {
			return false, nil, err
		}
		if c.rest < minBody {
			return false, nil, fmt.Errorf("the response's body has %d B, want at least %d", c.rest, minBody)
		}
		b, c.head = head[end+len("\r\n\r\n"):], c.head[:0] // b is read before c.head is written again
	}
	if len(b) < c.rest {
		c.rest -= len(b)
		return false, nil, nil
	}
	b, c.rest = b[c.rest:], -1
	return true, b, nil
}

// errUnexpected reports a server that sends more responses than it got requests.
var errUnexpected = errors.New("the server sent bytes that belong to no request")

// keep stores an incomplete head until more of it arrives.
func (c *conn) keep(head []byte) error {
	const longest = 16 << 10
	if len(head) > longest {
		return fmt.Errorf("the head of a response is longer than %d B", longest)
	}
	if len(c.head) == 0 {
		c.head = append(c.head, head...)
	}
	return nil
}

// bodyLength returns the Content-Length of a successful response. The argument is the head without
// the empty line.
func bodyLength(head []byte) (int, error) {
	first, fields, _ := bytes.Cut(head, []byte("\r\n"))
	if !bytes.HasPrefix(first, []byte("HTTP/1.1 200")) {
		return 0, fmt.Errorf("the request failed: %s", first)
	}
	for len(fields) > 0 {
		var line []byte
		line, fields, _ = bytes.Cut(fields, []byte("\r\n"))
		name, value, _ := bytes.Cut(line, []byte(":"))
		if bytes.EqualFold(name, []byte("Content-Length")) {
			return strconv.Atoi(string(bytes.TrimSpace(value)))
		}
	}
	return 0, errors.New("the response has no Content-Length")
}

// poller waits for sockets with a precision of microseconds. All calls must come from one thread.
type poller struct {
	fd     int
	events []syscall.EpollEvent
	buf    []byte // for received bytes
}

func (p *poller) open(connections int) error {
	const timerSlack, nanosecond = 29, 1 // PR_SET_TIMERSLACK in prctl(2): how late the kernel may wake this thread
	if _, _, e := syscall.RawSyscall(syscall.SYS_PRCTL, timerSlack, nanosecond, 0); e != 0 {
		return os.NewSyscallError("prctl", e)
	}
	fd, err := syscall.EpollCreate1(syscall.EPOLL_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	*p = poller{fd: fd, events: make([]syscall.EpollEvent, connections), buf: make([]byte, 64<<10)}
	return nil
}

// dial opens a connection whose events have this number as their Fd.
func (p *poller) dial(addr string, number int) (*conn, error) {
	c, err := dialConn(addr)
	if err != nil {
		return nil, fmt.Errorf("connection %d to %s: %w", number, addr, err)
	}
	event := syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(number)}
	if err := syscall.EpollCtl(p.fd, syscall.EPOLL_CTL_ADD, c.fd, &event); err != nil {
		c.close()
		return nil, os.NewSyscallError("epoll_ctl", err)
	}
	return c, nil
}

// watchWrites starts or stops reporting that the kernel has room for more bytes.
func (p *poller) watchWrites(c *conn, number int, watch bool) error {
	event := syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(number)}
	if watch {
		event.Events |= syscall.EPOLLOUT
	}
	return os.NewSyscallError("epoll_ctl", syscall.EpollCtl(p.fd, syscall.EPOLL_CTL_MOD, c.fd, &event))
}

// wait waits for events, but not longer than limit. It returns no events at the end of that time,
// and after a signal.
func (p *poller) wait(limit time.Duration) ([]syscall.EpollEvent, error) {
	const epollPwait2 = 441 // since Linux 5.11, the same number on all architectures; epoll_wait counts in milliseconds
	timeout := syscall.NsecToTimespec(int64(max(limit, 0)))
	n, _, e := syscall.Syscall6(epollPwait2, uintptr(p.fd), uintptr(unsafe.Pointer(&p.events[0])), uintptr(len(p.events)),
		uintptr(unsafe.Pointer(&timeout)), 0, 0)
	if e != 0 && e != syscall.EINTR {
		return nil, os.NewSyscallError("epoll_pwait2", e)
	}
	if e != 0 {
		n = 0
	}
	return p.events[:n], nil
}

func (p *poller) close() {
	if p.events != nil {
		_ = syscall.Close(p.fd)
	}
}
