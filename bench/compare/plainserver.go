package main

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"net"
	"strconv"

	"golang.org/x/sys/unix"
)

// plainCommand is the subcommand that runs a minimal HTTP server. The server responds to plainPath
// with a 16-byte body.
const (
	plainCommand = "plain-server"
	plainPath    = "/16"
	plainHealth  = "/health"
)

func runPlain(args []string, stderr io.Writer) int {
	f := flag.NewFlagSet(plainCommand, flag.ContinueOnError)
	f.SetOutput(stderr)
	listen := f.String("listen", "127.0.0.1:0", "HOST:PORT for clients")
	if err := f.Parse(args); err != nil {
		return 2
	}

	fmt.Fprintf(stderr, "%s: %v\n", plainCommand, servePlain(*listen))
	return 1
}

// servePlain runs a plainServer on addr. It always returns a non-nil error.
func servePlain(addr string) error {
	s, err := listenPlain(addr)
	if err != nil {
		return err
	}
	return s.run()
}

// A plainServer is a backend that leaves as much CPU as possible for the proxies. It runs on a
// single thread and does one read and one write per request. It only supports what the proxies
// send, so a request with a body must have a Content-Length.
type plainServer struct {
	addr           string
	poll, listener int
	conns          map[int32]*plainConn
}

// listenPlain returns a plainServer listening on addr.
func listenPlain(addr string) (*plainServer, error) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	defer ln.Close() // File duplicates the descriptor
	f, err := ln.(*net.TCPListener).File()
	if err != nil {
		return nil, err
	}
	defer f.Close()

	s := &plainServer{addr: ln.Addr().String(), conns: make(map[int32]*plainConn)}
	if s.listener, err = unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0); err != nil {
		return nil, fmt.Errorf("duplicate the listener: %w", err)
	}
	if err := unix.SetNonblock(s.listener, true); err != nil {
		return nil, err
	}

	if s.poll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return nil, fmt.Errorf("epoll_create1: %w", err)
	}
	return s, s.watch(s.listener)
}

func (s *plainServer) watch(fd int) error {
	return unix.EpollCtl(s.poll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)})
}

// run serves requests until an error occurs.
func (s *plainServer) run() error {
	events := make([]unix.EpollEvent, 128)
	for {
		n, err := unix.EpollWait(s.poll, events, -1)
		if err != nil && err != unix.EINTR {
			return fmt.Errorf("epoll_wait: %w", err)
		}

		for _, e := range events[:max(n, 0)] {
			if int(e.Fd) == s.listener {
				s.accept()
			} else if !s.conns[e.Fd].serve() {
				delete(s.conns, e.Fd)
				_ = unix.Close(int(e.Fd))
			}
		}
	}
}

// accept accepts one connection. If there are more, epoll reports the listener again.
func (s *plainServer) accept() {
	fd, _, err := unix.Accept4(s.listener, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
	if err != nil {
		return // the client has already disconnected
	}
	if unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) != nil || s.watch(fd) != nil {
		_ = unix.Close(fd)
		return
	}
	s.conns[int32(fd)] = &plainConn{fd: fd}
}

// A plainConn is a client connection to a plainServer.
type plainConn struct {
	fd       int
	in       [16 << 10]byte // read buffer
	buffered int            // number of bytes in the read buffer
	out      []byte
}

const plainBody = "0123456789abcdef"

var (
	plainFound    = []byte("HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 16\r\n\r\n" + plainBody)
	plainNotFound = []byte("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
)

// serve responds to every complete request received so far. It reports whether the connection
// should stay open.
func (c *plainConn) serve() bool {
	n, err := unix.Read(c.fd, c.in[c.buffered:])
	if err == unix.EAGAIN || err == unix.EINTR {
		return true
	}
	if err != nil || n == 0 {
		return false
	}
	c.buffered += n

	consumed := 0
	c.out = c.out[:0]
	for {
		path, size, err := parseRequest(c.in[consumed:c.buffered])
		if err != nil || size == 0 && consumed == 0 && c.buffered == len(c.in) {
			return false
		}
		if size == 0 {
			break
		}

		consumed += size
		if string(path) == plainPath || string(path) == plainHealth {
			c.out = append(c.out, plainFound...)
		} else {
			c.out = append(c.out, plainNotFound...)
		}
	}
	c.buffered = copy(c.in[:], c.in[consumed:c.buffered])

	if len(c.out) == 0 {
		return true
	}
	n, err = unix.Write(c.fd, c.out) // small enough to fit in the socket buffer
	return err == nil && n == len(c.out)
}

// parseRequest returns the path and size of the first request in the buffer. The size is 0 if the
// request is incomplete.
func parseRequest(in []byte) (path []byte, size int, err error) {
	end := bytes.Index(in, []byte("\r\n\r\n"))
	if end < 0 {
		return nil, 0, nil
	}

	line, fields, _ := bytes.Cut(in[:end], []byte("\r\n"))
	_, line, _ = bytes.Cut(line, []byte(" "))
	path, _, _ = bytes.Cut(line, []byte(" "))
	size = end + len("\r\n\r\n")

	const contentLength = "content-length"
	for len(fields) > 0 {
		var field []byte
		field, fields, _ = bytes.Cut(fields, []byte("\r\n"))
		name, value, _ := bytes.Cut(field, []byte(":"))
		if len(name) != len(contentLength) || !bytes.EqualFold(name, []byte(contentLength)) { // the length check is a fast path
			continue
		}
		n, err := strconv.ParseUint(string(bytes.TrimSpace(value)), 10, 31)
		if err != nil {
			return nil, 0, err
		}
		size += int(n)
	}

	if len(in) < size {
		return nil, 0, nil
	}
	return path, size, nil
}
