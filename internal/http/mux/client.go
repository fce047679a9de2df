package mux

import (
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/protocol"
)

// clientWriteTimeout is the timeout for each write to a node. It is generous because on a slow link
// the kernel only frees buffer space every few seconds.
const clientWriteTimeout = 10 * time.Second

// errUnexpectedResponse is returned when a node responds on a stream that has no outstanding
// request.
var errUnexpectedResponse = errors.New("unsolicited response on the mux")

// Client is the balancer's side of a mux.
type Client struct {
	conn net.Conn
	out  *writer

	mu        sync.Mutex
	streams   []*Call  // pending call for each stream, or nil if the stream is free
	free      []uint32 // IDs of unused streams
	pending   int      // number of calls in streams, excluding abandoned ones
	responses uint64   // total responses received
	closing   bool     // if set, Start rejects new calls
}

// A Call is a single request on a mux. The zero value is ready to use, and a Call can be reused
// after Finish or Cancel.
type Call struct {
	client    *Client
	stream    uint32
	responses uint64 // value of Client.responses when the call started
	response  []byte
	done      chan error // receives exactly one value for each Start
	completed bool       // Wait has received from done
	err       error      // the value received from done
	timer     *time.Timer
}

// abandoned is a placeholder that keeps a stream reserved after its caller has given up. Without
// it, a late response would be delivered to the next call on that stream.
var abandoned = new(Call)

// NewClient returns a Client for an upgraded connection to a node. The caller must call Run.
func NewClient(c net.Conn) *Client {
	return &Client{conn: c, out: newWriter(c, clientWriteTimeout)}
}

// Start assigns a stream to call. It returns false if no stream is free or the connection is
// closing. On success, the caller must either call Send followed by Finish, or call Cancel.
func (c *Client) Start(call *Call) bool {
	if call.done == nil {
		call.done = make(chan error, 1)
		call.timer = time.NewTimer(time.Hour)
		call.timer.Stop()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing {
		return false
	}
	if len(c.free) == 0 {
		if len(c.streams) == protocol.MaxStreams {
			return false
		}
		c.free = append(c.free, uint32(len(c.streams)))
		c.streams = append(c.streams, nil)
	}

	last := len(c.free) - 1
	call.client = c
	call.completed = false
	call.stream = c.free[last]
	call.responses = c.responses
	c.free = c.free[:last]
	c.streams[call.stream] = call
	c.pending++
	return true
}

// Cancel releases a call that was started but never sent.
func (call *Call) Cancel() {
	c := call.client
	c.mu.Lock()
	if c.streams[call.stream] == call {
		c.freeStream(call.stream, nil)
	}
	c.mu.Unlock()
	<-call.done
}

// Send sends a request of at most protocol.MaxMessage bytes.
func (call *Call) Send(request []byte) {
	call.client.out.enqueue(call.stream, request)
	call.client.out.flush(maxCallerRounds)
}

// Wait blocks until the call completes or the timeout expires, and reports whether it completed. It
// may be called again after a timeout.
func (call *Call) Wait(timeout time.Duration) bool {
	call.timer.Reset(timeout)
	select {
	case call.err = <-call.done:
		call.timer.Stop()
		call.completed = true
	case <-call.timer.C:
	}
	return call.completed
}

// Finish returns the response, which is valid until the Call is reused. It does not block, and
// returns os.ErrDeadlineExceeded if the response has not arrived. The node may have executed the
// request even if Finish returns an error.
func (call *Call) Finish() ([]byte, error) {
	if !call.completed {
		call.client.abandon(call)
		call.err = <-call.done
	}
	return call.response, call.err
}

// abandon gives up on a pending call. If no responses have arrived since the call started, the
// connection may be dead, so it is closed once its other calls complete.
func (c *Client) abandon(call *Call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.streams[call.stream] != call { // the call completed in the meantime
		return
	}

	if c.responses == call.responses {
		c.closing = true
	}
	c.streams[call.stream] = abandoned
	c.completeCall(call, os.ErrDeadlineExceeded)
}

// freeStream releases a stream and completes its call with err. c.mu must be held.
func (c *Client) freeStream(stream uint32, err error) {
	call := c.streams[stream]
	if call == nil {
		return
	}
	c.streams[stream] = nil
	c.free = append(c.free, stream)
	if call != abandoned {
		c.completeCall(call, err)
	}
}

// completeCall wakes the goroutine waiting on call. c.mu must be held.
func (c *Client) completeCall(call *Call, err error) {
	call.done <- err
	c.pending--
	if c.closing && c.pending == 0 {
		_ = c.conn.Close()
	}
}

// Run reads responses until the connection closes, and then fails all pending calls.
func (c *Client) Run() {
	r := protocol.NewFrameReader(c.conn)
	for {
		stream, message, err := protocol.ReadFrame(r)
		if err != nil {
			c.Abort(err)
			return
		}
		if err := c.deliver(stream, message); err != nil {
			c.Abort(err)
			return
		}
	}
}

// deliver passes a response to the call waiting on the given stream.
func (c *Client) deliver(stream uint32, message []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if int(stream) >= len(c.streams) || c.streams[stream] == nil {
		return errUnexpectedResponse
	}

	c.responses++
	if call := c.streams[stream]; call != abandoned {
		call.response = append(call.response[:0], message...)
	}
	c.freeStream(stream, nil)
	return nil
}

// Abort closes the connection and fails all pending calls with err.
func (c *Client) Abort(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closing = true
	for stream := range c.streams {
		c.freeStream(uint32(stream), err)
	}
	_ = c.conn.Close()
}

// Close closes the connection as soon as all pending calls have completed.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closing = true
	if c.pending == 0 {
		_ = c.conn.Close()
	}
}

// Pending returns the number of calls waiting for a response.
func (c *Client) Pending() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pending
}
