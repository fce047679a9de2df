package httpserver_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/test/harness"
)

// overwriteFreeBuffers borrows and fills several buffers of each size, as other requests would. It
// returns an error if two of them share memory.
func overwriteFreeBuffers(x *httpserver.Exchange) error {
	var buffers [][]byte
	for size := 4 << 10; size <= 64<<10; size *= 2 {
		for range 4 {
			buffers = append(buffers, append(x.Borrow(size), bytes.Repeat([]byte{byte(len(buffers))}, size)...))
		}
	}

	for i, buffer := range buffers {
		if buffer[0] != byte(i) {
			return fmt.Errorf("buffers %d and %d share memory", i, buffer[0])
		}
	}
	return nil
}

// The balancer may still be sending a request's body to a backend while it streams the response.
func TestBuffersAreNotReusedUntilRequestIsOver(t *testing.T) {
	t.Parallel()
	body, response := repeat("b", 64<<10), repeat("r", 64<<10)
	results := make(chan error, 1)
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			err := x.BufferAll()
			page := append(x.Borrow(len(response)), response...)

			write := func(w io.Writer) error {
				err = errors.Join(err, overwriteFreeBuffers(x))
				_, writeErr := w.Write(page)
				return writeErr
			}
			x.Send(len(page), write, func() {
				err = errors.Join(err, overwriteFreeBuffers(x))
				if string(x.Body) != body {
					err = errors.Join(err, errors.New("the request's body was overwritten"))
				}
				results <- err
			})
		}
	})

	c := s.dial(t)
	for range 10 { // a pool may drop what it is given
		c.send(fmt.Sprint(putHead, len(body), "\r\n\r\n", body))
		c.wantBodies(response)
		if err := <-results; err != nil {
			t.Fatal(err)
		}
	}
}

// Otherwise, a client could use up the memory with a few packets on each connection.
func TestBodyIsChargedForAtMostTwiceWhatHasArrived(t *testing.T) {
	t.Parallel()
	const announced, sent = 1 << 20, 40_000
	s := startServer(t, httpserver.DefaultLimits())
	c := s.dial(t)

	c.send(fmt.Sprint(putHead, announced, "\r\n\r\n", repeat("a", sent)))
	harness.Until(t, "the first part has been charged", func() bool { return s.Stats().Memory >= sent })
	if got := s.Stats().Memory; got > 2*sent {
		t.Errorf("%d bytes are reserved, want at most %d", got, 2*sent)
	}

	c.send(repeat("b", announced-sent))
	c.wantBodies("served /put " + repeat("a", sent) + repeat("b", announced-sent))
}
