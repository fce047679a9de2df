package benchmark

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"
	"time"
	"unsafe"
)

// pollEvent reports that a connection is ready.
type pollEvent = syscall.EpollEvent

// pollWritable is set in pollEvent.Events if the connection can accept more data.
const pollWritable = syscall.EPOLLOUT

// A poller waits for socket events with microsecond precision. It must be used from a single
// thread.
type poller struct {
	fd     int
	events []syscall.EpollEvent
	buf    []byte // receive buffer
}

func (p *poller) open(connections int) error {
	// PR_SET_TIMERSLACK limits how late the kernel may wake this thread; see prctl(2).
	const timerSlack, nanosecond = 29, 1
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

// dial connects to addr. Events for the new connection have their Fd field set to id.
func (p *poller) dial(addr string, id int) (*conn, error) {
	c, err := dialConn(addr)
	if err != nil {
		return nil, fmt.Errorf("connection %d to %s: %w", id, addr, err)
	}

	event := syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(id)}
	if err := syscall.EpollCtl(p.fd, syscall.EPOLL_CTL_ADD, c.fd, &event); err != nil {
		c.close()
		return nil, os.NewSyscallError("epoll_ctl", err)
	}
	return c, nil
}

// watchWrites enables or disables writability events for c.
func (p *poller) watchWrites(c *conn, id int, watch bool) error {
	event := syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(id)}
	if watch {
		event.Events |= syscall.EPOLLOUT
	}
	return os.NewSyscallError("epoll_ctl", syscall.EpollCtl(p.fd, syscall.EPOLL_CTL_MOD, c.fd, &event))
}

// wait blocks until there are events to return. It returns none if limit elapses or a signal
// interrupts it.
func (p *poller) wait(limit time.Duration) ([]syscall.EpollEvent, error) {
	// epoll_wait only has millisecond resolution. epoll_pwait2 was added in Linux 5.11 and has the
	// same number on all architectures.
	const epollPwait2 = 441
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

// dialConn connects to addr, which must be an IPv4 address and port.
func dialConn(addr string) (*conn, error) {
	addrPort, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, err
	}
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}

	c := &conn{fd: fd, remaining: -1}
	err = errors.Join(
		os.NewSyscallError("connect", syscall.Connect(fd, &syscall.SockaddrInet4{Port: int(addrPort.Port()), Addr: addrPort.Addr().As4()})),
		os.NewSyscallError("TCP_NODELAY", syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_NODELAY, 1)),
		os.NewSyscallError("non-blocking", syscall.SetNonblock(fd, true)),
	)
	if err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}
