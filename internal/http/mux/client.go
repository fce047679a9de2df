package mux

import (
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/protocol"
)

// clientWriteTimeout is how long a node may take to accept a part of the frames. On a thin link, the
// kernel makes room in its buffer only every few seconds.
const clientWriteTimeout = 10 * time.Second

// errUnexpectedResponse means that a node sent a response on a stream without a request.
var errUnexpectedResponse = errors.New("unsolicited response on the mux")

// Client is a balancer's end of a mux.
type Client struct {
	conn net.Conn
	out  *writer

	mu        sync.Mutex
	streams   []*Call  // the call that waits on each stream; nil if the stream is free
	free      []uint32 // streams without a request
	waiting   int      // calls in streams, apart from abandoned
	responses uint64   // that have arrived
	isClosing bool     // Start accepts no more calls
}

// Call is a request on a mux. The zero value is ready for use, and can be used again after Finish or
// Cancel.
type Call struct {
	client    *Client
	stream    uint32
	responses uint64 // Client.responses when the call started
	response  []byte
	ended     chan error // receives exactly one value for each Start
	hasEnded  bool       // Await has received that value
	err       error      // the value
	timer     *time.Timer
}

// abandoned takes the place of a call whose caller has stopped waiting, until its response arrives.
// Otherwise, the next call on the stream would get that response.
var abandoned = new(Call)

// NewClient returns a Client for a connection that the node has upgraded. Run must be called.
func NewClient(c net.Conn) *Client {
	return &Client{conn: c, out: newWriter(c, clientWriteTimeout)}
}

// Start gives a call a stream. It returns false if none is free, or the connection is ending.
// Otherwise, the caller must call Call.Send and Call.Finish, or Call.Cancel.
func (c *Client) Start(call *Call) bool {
	if call.ended == nil {
		call.ended = make(chan error, 1)
		call.timer = time.NewTimer(time.Hour)
		call.timer.Stop()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClosing {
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
	call.hasEnded = false
	call.stream = c.free[last]
	call.responses = c.responses
	c.free = c.free[:last]
	c.streams[call.stream] = call
	c.waiting++
	return true
}

// Cancel ends a call whose request was not sent.
func (call *Call) Cancel() {
	c := call.client
	c.mu.Lock()
	if c.streams[call.stream] == call {
		c.freeStream(call.stream, nil)
	}
	c.mu.Unlock()
	<-call.ended
}

// Send sends a request of at most protocol.MaxMessage bytes.
func (call *Call) Send(request []byte) {
	call.client.out.add(call.stream, request)
	call.client.out.flush(maxCallerRounds)
}

// Await blocks until the call has ended or the timeout is over, and reports whether the call has
// ended. After false, the caller may wait again.
func (call *Call) Await(timeout time.Duration) bool {
	call.timer.Reset(timeout)
	select {
	case call.err = <-call.ended:
		call.timer.Stop()
		call.hasEnded = true
	case <-call.timer.C:
	}
	return call.hasEnded
}

// Finish returns the response, which is valid until the Call is used again. It does not wait: the
// error is os.ErrDeadlineExceeded if no response has arrived yet. After an error, the node may have
// executed the request.
func (call *Call) Finish() ([]byte, error) {
	if !call.hasEnded {
		call.client.abandon(call)
		call.err = <-call.ended
	}
	return call.response, call.err
}

// abandon ends a call that still waits. If no response at all has arrived since it started, the
// connection may be dead, and is closed after its other calls.
func (c *Client) abandon(call *Call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.streams[call.stream] != call { // it has just ended
		return
	}
	if c.responses == call.responses {
		c.isClosing = true
	}
	c.streams[call.stream] = abandoned
	c.endCall(call, os.ErrDeadlineExceeded)
}

// freeStream frees a stream, and ends its call with err. The caller holds the lock.
func (c *Client) freeStream(stream uint32, err error) {
	call := c.streams[stream]
	if call == nil {
		return
	}
	c.streams[stream] = nil
	c.free = append(c.free, stream)
	if call != abandoned {
		c.endCall(call, err)
	}
}

// endCall wakes the goroutine that waits for a call. The caller holds the lock.
func (c *Client) endCall(call *Call, err error) {
	call.ended <- err
	c.waiting--
	if c.isClosing && c.waiting == 0 {
		_ = c.conn.Close()
	}
}

// Run reads responses until the connection closes. Then it ends all calls with the error.
func (c *Client) Run() {
	r := protocol.NewFrameReader(c.conn)
	for {
		stream, message, err := protocol.ReadFrame(r)
		if err == nil {
			err = c.deliver(stream, message)
		}
		if err != nil {
			c.Abort(err)
			return
		}
	}
}

// deliver gives a response to the call that waits on its stream.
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

// Abort closes the connection, and ends all calls with err.
func (c *Client) Abort(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isClosing = true
	for stream := range c.streams {
		c.freeStream(uint32(stream), err)
	}
	_ = c.conn.Close()
}

// Close closes the connection as soon as all calls have ended.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isClosing = true
	if c.waiting == 0 {
		_ = c.conn.Close()
	}
}

// Waiting returns how many calls wait for their responses.
func (c *Client) Waiting() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.waiting
}
