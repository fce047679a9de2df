package peer

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/network/sock"
	"github.com/dengine/dengine/node/internal/syncs"
)

// A node sends a ReadIndex request every few reads, so these small messages are encoded by hand
// rather than with JSON or reflection. A request is just its number. A response is one byte that is
// non-zero for OK, followed by Number, Term and Index. All integers are 8 bytes, big-endian.
const (
	requestBytes  = 8
	responseBytes = 25
)

// ReadIndexResponse is the response to a ReadIndex request.
type ReadIndexResponse struct {
	OK          bool   // whether the peer was able to serve the request
	Number      uint64 // echoed from the request
	Term, Index uint64 // on StreamTerm, only a leader sets Index

	// Age is only set on StreamTerm, where Index may miss writes that were acknowledged less than this long
	// before the request. It is at most MaxIndexAge, and is rounded up in transit.
	Age time.Duration
}

// A response's first byte is zero unless it is OK, and otherwise one more than its age in units of ageUnit.
const (
	ageUnit     = 20 * time.Millisecond
	MaxIndexAge = 254 * ageUnit
)

func (r ReadIndexResponse) encode() []byte {
	b := make([]byte, 1, responseBytes)
	if r.OK {
		b[0] = byte(1 + (r.Age+ageUnit-1)/ageUnit)
	}
	for _, n := range []uint64{r.Number, r.Term, r.Index} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func decodeResponse(b []byte) ReadIndexResponse {
	readUint64 := binary.BigEndian.Uint64
	return ReadIndexResponse{
		OK: b[0] != 0, Number: readUint64(b[1:]), Term: readUint64(b[9:]), Index: readUint64(b[17:]),
		Age: time.Duration(max(b[0], 1)-1) * ageUnit,
	}
}

// withRawSyscalls wraps a plain TCP connection to make its system calls cheaper. Regular system
// calls wake the runtime's monitor thread, which was costing busy nodes a tenth of their CPU time.
// The connection must only be used by one goroutine from then on.
func withRawSyscalls(c net.Conn) net.Conn {
	if _, ok := c.(*net.TCPConn); ok {
		return sock.New(c)
	}
	return c
}

// serveReadIndex answers a member's ReadIndex requests until the connection closes or has been idle
// for readIndexIdleTimeout.
func (p *Port) serveReadIndex(c *inbound, member string, respond func(member string) ReadIndexResponse) {
	c.Conn = withRawSyscalls(c.Conn)
	var in [requestBytes]byte
	for {
		if err := c.SetReadDeadline(time.Now().Add(readIndexIdleTimeout)); err != nil {
			return
		}
		if _, err := io.ReadFull(c, in[:]); err != nil {
			return
		}

		resp := respond(member)
		resp.Number = binary.BigEndian.Uint64(in[:])
		if _, err := c.Write(resp.encode()); err != nil {
			return
		}
	}
}

// ReadIndexClient sends one kind of ReadIndex request, using one connection per peer. Each peer has
// at most one request in flight. Requests made in the meantime are coalesced: only the newest is
// sent, since its response is valid for all of them.
type ReadIndexClient struct {
	port        *Port
	tasks       *syncs.WaitGroup
	dialTimeout time.Duration
	kind        byte // StreamTerm or StreamIndex
	onResponse  func(peer string, resp ReadIndexResponse)

	mu     sync.Mutex
	links  map[string]*readIndexLink // keyed by member ID
	closed bool
}

// A readIndexLink holds the state of the goroutine that sends requests to one peer.
type readIndexLink struct {
	next     chan uint64           // newest request number waiting to be sent
	inFlight atomic.Uint64         // request number awaiting a response, or zero
	dialErr  atomic.Pointer[error] // result of the last dial; nil before the first
	cancel   context.CancelFunc    // stops the goroutine and closes the connection
	conn     *Outbound             // nil while disconnected
	// stopAfterFunc unregisters the context.AfterFunc callback that closes conn.
	stopAfterFunc func() bool
}

// NewReadIndexClient returns a client for the given stream kind, which must be StreamTerm or
// StreamIndex. It waits up to dialTimeout for a connection and calls onResponse for each response.
func NewReadIndexClient(
	port *Port, tasks *syncs.WaitGroup, dialTimeout time.Duration, kind byte,
	onResponse func(peer string, resp ReadIndexResponse),
) *ReadIndexClient {
	return &ReadIndexClient{
		port:        port,
		tasks:       tasks,
		dialTimeout: dialTimeout,
		kind:        kind,
		onResponse:  onResponse,
		links:       make(map[string]*readIndexLink),
	}
}

// Send sends a request to peer without waiting for the response. Request numbers must be non-zero
// and must never decrease for a given peer. If a request is lost, the caller can resend it with the
// same number.
func (c *ReadIndexClient) Send(peer string, number uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return
	}

	link := c.links[peer]
	if link == nil {
		ctx, cancel := context.WithCancel(context.Background())
		link = &readIndexLink{next: make(chan uint64, 1), cancel: cancel}
		c.links[peer] = link
		c.tasks.Go(func() { c.run(ctx, peer, link) })
	}

	if link.inFlight.Load() == number {
		return
	}
	select {
	case <-link.next: // superseded by the new request
	default:
	}
	link.next <- number
}

// run sends requests to peer until ctx is done.
func (c *ReadIndexClient) run(ctx context.Context, peer string, link *readIndexLink) {
	for {
		select {
		case number := <-link.next:
			link.inFlight.Store(number)
			reused := link.conn != nil
			resp, err := c.exchange(ctx, peer, link, number)
			if err != nil && reused { // the peer may have restarted or closed the idle connection
				resp, err = c.exchange(ctx, peer, link, number)
			}
			link.inFlight.Store(0)

			if err == nil {
				c.onResponse(peer, resp)
			}
		case <-ctx.Done():
			return
		}
	}
}

// exchange sends a request and waits for the response, connecting first if necessary.
func (c *ReadIndexClient) exchange(
	ctx context.Context, peer string, link *readIndexLink, number uint64,
) (resp ReadIndexResponse, err error) {
	if link.conn == nil {
		dialCtx, cancel := context.WithTimeout(ctx, c.dialTimeout)
		conn, err := c.port.Connect(dialCtx, c.kind, peer)
		cancel()
		link.dialErr.Store(&err)
		if err != nil {
			return resp, err
		}
		conn.Conn = withRawSyscalls(conn.Conn)
		link.conn = conn
		link.stopAfterFunc = context.AfterFunc(ctx, func() { conn.Close() })
	}

	link.conn.BeginWait()
	defer link.conn.EndWait()
	resp, err = link.roundTrip(number)
	if err != nil {
		link.stopAfterFunc()
		link.conn.Close()
		link.conn = nil
	}
	return resp, err
}

// roundTrip writes one request to the link's connection and reads the response.
func (l *readIndexLink) roundTrip(number uint64) (ReadIndexResponse, error) {
	if _, err := l.conn.Write(binary.BigEndian.AppendUint64(nil, number)); err != nil {
		return ReadIndexResponse{}, err
	}

	var in [responseBytes]byte
	_, err := io.ReadFull(l.conn, in[:])
	return decodeResponse(in[:]), err
}

// DialError returns the error from the last attempt to connect to peer. It returns nil if that
// attempt succeeded or none has finished yet.
func (c *ReadIndexClient) DialError(peer string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if link := c.links[peer]; link != nil {
		if err := link.dialErr.Load(); err != nil {
			return *err
		}
	}
	return nil
}

// CloseAllExcept closes the connections to all but the given peers.
func (c *ReadIndexClient) CloseAllExcept(peers ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for peer, link := range c.links {
		if !slices.Contains(peers, peer) {
			link.cancel()
			delete(c.links, peer)
		}
	}
}

// Close closes all connections. Later requests are ignored.
func (c *ReadIndexClient) Close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.CloseAllExcept()
}
