package mux_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/mux"
	"github.com/dengine/dengine/internal/protocol"
)

// fakeNode is a Server that echoes each message. A batch containing the message "slow" blocks until
// release is called.
type fakeNode struct {
	*mux.Server
	conn    net.Conn      // client side of the connection
	slow    chan struct{} // signalled when a "slow" message arrives
	release func()
	done    chan struct{} // closed when Run returns
}

func startNode(t testing.TB) *fakeNode {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	serverConn, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	_ = c.SetReadDeadline(time.Now().Add(time.Minute))

	released := make(chan struct{})
	n := &fakeNode{
		conn:    c,
		slow:    make(chan struct{}, protocol.MaxStreams),
		release: sync.OnceFunc(func() { close(released) }),
		done:    make(chan struct{}),
	}
	n.Server = mux.NewServer(serverConn, time.Minute, func(b *mux.Batch) bool {
		for stream, message := range b.Requests() {
			if string(message) == "slow" {
				n.slow <- struct{}{}
				<-released
			}
			b.Respond(stream, message)
		}
		return true
	})

	go func() {
		defer close(n.done)
		n.Run()
	}()
	t.Cleanup(func() {
		n.release()
		_ = c.Close()
		<-n.done
	})
	return n
}

func (n *fakeNode) client() *mux.Client {
	c := mux.NewClient(n.conn)
	go c.Run()
	return c
}

var errNoStream = errors.New("no stream")

func roundTrip(c *mux.Client, message string, timeout time.Duration) error {
	var call mux.Call
	if !c.Start(&call) {
		return errNoStream
	}

	call.Send([]byte(message))
	call.Wait(timeout)
	got, err := call.Finish()
	if err != nil {
		return err
	}
	if string(got) != message {
		return fmt.Errorf("response = %q, want %q", got, message)
	}
	return nil
}

// startSlowCall sends a "slow" message in the background and waits for the node to receive it.
func (n *fakeNode) startSlowCall(c *mux.Client, timeout time.Duration) <-chan error {
	result := make(chan error, 1)
	go func() { result <- roundTrip(c, "slow", timeout) }()
	<-n.slow
	return result
}

// Each caller receives its own response, even while another call is blocked.
func TestConcurrentCallsReceiveTheirOwnResponses(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	c := n.client()
	slow := n.startSlowCall(c, time.Minute)

	var callers sync.WaitGroup
	for caller := range 32 {
		callers.Go(func() {
			for i := range 200 {
				if err := roundTrip(c, fmt.Sprint(caller, "/", i), time.Minute); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	callers.Wait()

	n.release()
	if err := <-slow; err != nil {
		t.Error(err)
	}
}

func TestResponseIsDiscardedIfCallHasTimedOut(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	c := n.client()

	slow := n.startSlowCall(c, 2*time.Second)
	for len(slow) == 0 {
		if err := roundTrip(c, "before", time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	if err := <-slow; !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("slow call returned %v, want a timeout", err)
	}

	for i := range 100 {
		if i == 50 {
			n.release()
		}
		if err := roundTrip(c, "after", time.Minute); err != nil {
			t.Fatal(err)
		}
	}
}

// A mux that delivers no responses for an entire timeout may be dead, so it stops accepting calls.
func TestNewCallsAreRejectedOnUnresponsiveConnection(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	c := n.client()
	<-n.startSlowCall(c, 100*time.Millisecond)
	if err := roundTrip(c, "next", time.Minute); err != errNoStream {
		t.Errorf("call on an unresponsive connection returned %v, want %v", err, errNoStream)
	}
}

// In-flight requests complete no matter which side calls Close.
func TestInFlightCallCompletesWhenEitherSideCloses(t *testing.T) {
	t.Parallel()
	for _, side := range []string{"node", "balancer"} {
		n := startNode(t)
		c := n.client()
		slow := n.startSlowCall(c, time.Minute)

		if side == "node" {
			n.Close()
		} else {
			c.Close()
		}
		n.release()
		if err := <-slow; err != nil {
			t.Errorf("in-flight call failed after the %s called Close: %v", side, err)
		}
		<-n.done
	}
}

func frame(stream uint32, message string) []byte {
	return protocol.AppendFrame(nil, stream, []byte(message))
}

// The server closes the connection if it receives an invalid frame or a request on a stream that is
// still busy.
func TestInvalidFrameClosesConnection(t *testing.T) {
	t.Parallel()
	for name, frames := range map[string][]byte{
		"empty":      frame(0, ""),
		"too long":   binary.BigEndian.AppendUint64(nil, (protocol.MaxMessage+1)<<32),
		"bad stream": frame(protocol.MaxStreams, "a"),
		"in use":     append(frame(0, "slow"), frame(0, "a")...),
	} {
		n := startNode(t)
		_, _ = n.conn.Write(frames)

		got, err := io.ReadAll(n.conn)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("invalid frame (%s): server did not close the connection", name)
		}
		if len(got) > 0 {
			t.Errorf("invalid frame (%s): server sent %q, want no response", name, got)
		}
	}
}

// Small requests can produce large responses. The server must limit how many it buffers for a slow
// reader.
func TestSlowClientCannotMakeServerBufferAllResponses(t *testing.T) {
	t.Parallel()
	const requests = 64
	large := make([]byte, protocol.MaxMessage)
	c, serverConn := net.Pipe() // with a pipe, each Read reveals the size of one Write
	s := mux.NewServer(serverConn, time.Minute, func(b *mux.Batch) bool {
		for stream := range b.Requests() {
			b.Respond(stream, large)
		}
		return true
	})
	var running sync.WaitGroup
	running.Go(s.Run)
	defer running.Wait()
	defer c.Close()

	var frames []byte
	for stream := range uint32(requests) {
		frames = append(frames, frame(stream, "a")...)
	}
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	_, _ = c.Write(frames)

	buf := make([]byte, requests*len(frame(0, string(large))))
	for total := 0; total < len(buf); {
		n, err := c.Read(buf)
		if err != nil {
			t.Fatalf("reading responses: %v", err)
		}
		if limit := 4 * len(large); n > limit {
			t.Fatalf("server buffered %d bytes of responses, want at most %d", n, limit)
		}
		total += n
	}
}

// FuzzServer checks that the server responds to any input with valid frames or by closing the
// connection.
func FuzzServer(f *testing.F) {
	f.Add(append(frame(0, "a"), frame(1, "b")...))
	f.Add(append(frame(0, "a"), frame(0, "b")...))
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))

	f.Fuzz(func(t *testing.T, in []byte) {
		n := startNode(t)
		n.release()
		_, _ = n.conn.Write(in) // fails if the server has already closed the connection
		_ = n.conn.(*net.TCPConn).CloseWrite()

		r := protocol.NewFrameReader(n.conn)
		var err error
		for err == nil {
			_, _, err = protocol.ReadFrame(r)
		}
		if errors.Is(err, protocol.ErrFrame) {
			t.Errorf("server sent an invalid frame: %v", err)
		}
		<-n.done
	})
}

// On a slow link, the kernel can take seconds to accept the requests. That must not close the mux.
func TestLargeCallsDoNotTimeOutOnSlowLink(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	c := mux.NewClient(throttledConn{n.conn})
	go c.Run()

	message := strings.Repeat("x", protocol.MaxMessage)
	var callers sync.WaitGroup
	for range 6 {
		callers.Go(func() {
			if err := roundTrip(c, message, time.Minute); err != nil {
				t.Error(err)
			}
		})
	}
	callers.Wait()
}

// throttledConn limits writes to 1 Mbit/s.
type throttledConn struct{ net.Conn }

func (c throttledConn) Write(p []byte) (int, error) {
	<-time.After(time.Duration(len(p)) * 8 * time.Microsecond)
	return c.Conn.Write(p)
}
