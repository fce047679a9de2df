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

// A conn is the client side of an HTTP connection. It bypasses Go's network poller, which can
// report events up to a millisecond late under light load.
type conn struct {
	fd        int
	header    []byte // partial headers of the current response
	remaining int    // body bytes left to read, or -1 while reading headers
	unsent    []byte // request bytes that did not fit in the socket buffer
}

func (c *conn) close() { _ = syscall.Close(c.fd) }

// send writes as much as the kernel accepts and saves the rest in c.unsent. It is safe to pass
// c.unsent as the argument.
func (c *conn) send(requests []byte) error {
	n, err := sock.Send(uintptr(c.fd), requests)
	if err != nil && err != syscall.EAGAIN {
		return os.NewSyscallError("write", err)
	}
	c.unsent = append(c.unsent[:0], requests[n:]...)
	return nil
}

// receive does a non-blocking read into buf. It returns an empty slice if no data is available.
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

// consume feeds b to the response parser. It reports whether the current response is complete and
// returns any bytes left over. It is an error for the body to be smaller than minBody.
func (c *conn) consume(b []byte, minBody int) (complete bool, leftover []byte, err error) {
	if c.remaining < 0 {
		header := b
		if len(c.header) > 0 {
			c.header = append(c.header, b...)
			header = c.header
		}
		head, body, ok := bytes.Cut(header, []byte("\r\n\r\n"))
		if !ok {
			return false, nil, c.bufferHeader(header)
		}

		if c.remaining, err = bodyLength(head); err != nil {
			return false, nil, err
		}
		if c.remaining < minBody {
			return false, nil, fmt.Errorf("the response's body has %d B, want at least %d", c.remaining, minBody)
		}

		// b may alias c.header, but it is consumed before the next write to that buffer.
		b, c.header = body, c.header[:0]
	}

	if len(b) < c.remaining {
		c.remaining -= len(b)
		return false, nil, nil
	}
	b, c.remaining = b[c.remaining:], -1
	return true, b, nil
}

// errUnsolicited is returned if the server sends more responses than there were requests.
var errUnsolicited = errors.New("the server sent bytes that belong to no request")

// bufferHeader saves partial headers until the rest arrives.
func (c *conn) bufferHeader(header []byte) error {
	const maxHeaderBytes = 16 << 10
	if len(header) > maxHeaderBytes {
		return fmt.Errorf("the head of a response is longer than %d B", maxHeaderBytes)
	}
	if len(c.header) == 0 {
		c.header = append(c.header, header...)
	}
	return nil
}

// bodyLength returns the Content-Length of a successful response. header must not include the
// terminating blank line.
func bodyLength(header []byte) (int, error) {
	statusLine, fields, _ := bytes.Cut(header, []byte("\r\n"))
	if !bytes.HasPrefix(statusLine, []byte("HTTP/1.1 200")) {
		return 0, fmt.Errorf("the request failed: %s", statusLine)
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
