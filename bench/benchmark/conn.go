package benchmark

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"syscall"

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
