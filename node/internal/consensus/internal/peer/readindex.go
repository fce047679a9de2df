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

// A ReadIndex request is short, and a node sends one for every few reads, so neither JSON nor
// reflection encodes it. It is a number of eight bytes, big-endian. The response is a
// ReadIndexResponse: a byte that is not 0 if it is OK, and then the numbers.
const (
	requestBytes  = 8
	responseBytes = 25
)

// ReadIndexResponse is the response to a ReadIndex request.
type ReadIndexResponse struct {
	OK          bool   // the peer could serve the request
	Number      uint64 // the request's number
	Term, Index uint64 // Index is only set on StreamIndex
}

func (r ReadIndexResponse) encode() []byte {
	b := make([]byte, 1, responseBytes)
	if r.OK {
		b[0] = 1
	}
	for _, n := range []uint64{r.Number, r.Term, r.Index} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func decodeResponse(b []byte) ReadIndexResponse {
	number := binary.BigEndian.Uint64
	return ReadIndexResponse{OK: b[0] != 0, Number: number(b[1:]), Term: number(b[9:]), Index: number(b[17:])}
}

// withCheapCalls wraps a plain TCP connection that only one goroutine uses from now on. An ordinary
// system call wakes the runtime's monitor thread, which cost busy nodes a tenth of their CPU time.
func withCheapCalls(c net.Conn) net.Conn {
	if _, isPlain := c.(*net.TCPConn); isPlain {
		return sock.New(c)
	}
	return c
}

// serveReadIndex responds to a member's ReadIndex requests on a connection until it closes, or carries
// none for readIndexIdle.
func (p *Port) serveReadIndex(c *inbound, member string, respond func(member string) ReadIndexResponse) {
	c.Conn = withCheapCalls(c.Conn)
	var in [requestBytes]byte
	for {
		if err := c.SetReadDeadline(time.Now().Add(readIndexIdle)); err != nil {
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

// ReadIndexClient sends ReadIndex requests of one kind to the peers of this node, over one
// connection to each. Only one request at a time waits for a peer's response. Of the requests that
// are made in the meantime, only the newest is sent, since its response is valid for all of them.
type ReadIndexClient struct {
	port       *Port
	tasks      *syncs.WaitGroup
	timeout    time.Duration // for a connection
	kind       byte          // StreamTerm or StreamIndex
	onResponse func(peer string, resp ReadIndexResponse)

	mu     sync.Mutex
	links  map[string]*readIndexLink // by member id
	closed bool
}

// readIndexLink sends the requests to one peer, in a goroutine of its own.
type readIndexLink struct {
	next     chan uint64           // has the number of the newest request that was not sent yet
	inFlight atomic.Uint64         // number of the request that waits for its response; 0 if there is none
	dialErr  atomic.Pointer[error] // result of the last attempt to connect; nil before the first one
	end      context.CancelFunc    // stops the goroutine, and closes the connection
	conn     *Outbound             // nil if there is no connection
	// stopAfterFunc undoes the registration that closes conn when the goroutine exits.
	stopAfterFunc func() bool
}

// NewReadIndexClient returns a ReadIndexClient for one kind of connection, StreamTerm or
// StreamIndex. timeout limits the wait for a connection. onResponse is called for each response.
func NewReadIndexClient(port *Port, tasks *syncs.WaitGroup, timeout time.Duration, kind byte, onResponse func(peer string, resp ReadIndexResponse)) *ReadIndexClient {
	return &ReadIndexClient{
		port:       port,
		tasks:      tasks,
		timeout:    timeout,
		kind:       kind,
		onResponse: onResponse,
		links:      make(map[string]*readIndexLink),
	}
}

// Send sends a request to a peer without waiting for the response. The numbers for a peer are not 0
// and never decrease. A request may get lost. The caller can then send it again under the same
// number.
func (p *ReadIndexClient) Send(peer string, number uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return
	}
	link := p.links[peer]
	if link == nil {
		ctx, end := context.WithCancel(context.Background())
		link = &readIndexLink{next: make(chan uint64, 1), end: end}
		p.links[peer] = link
		p.tasks.Go(func() { p.run(ctx, peer, link) })
	}
	if link.inFlight.Load() == number {
		return
	}
	select {
	case <-link.next: // the new request replaces this one
	default:
	}
	link.next <- number
}

// run sends the requests to a peer until ctx is done.
func (p *ReadIndexClient) run(ctx context.Context, peer string, link *readIndexLink) {
	for {
		select {
		case number := <-link.next:
			link.inFlight.Store(number)
			isReused := link.conn != nil
			resp, err := p.exchange(ctx, peer, link, number)
			if err != nil && isReused { // the peer may have restarted, or closed the idle connection
				resp, err = p.exchange(ctx, peer, link, number)
			}
			link.inFlight.Store(0)
			if err == nil {
				p.onResponse(peer, resp)
			}
		case <-ctx.Done():
			return
		}
	}
}

// exchange sends a request and returns the response. It opens a connection if there is none.
func (p *ReadIndexClient) exchange(ctx context.Context, peer string, link *readIndexLink, number uint64) (resp ReadIndexResponse, err error) {
	if link.conn == nil {
		dialing, cancel := context.WithTimeout(ctx, p.timeout)
		conn, err := p.port.Connect(dialing, p.kind, peer)
		cancel()
		link.dialErr.Store(&err)
		if err != nil {
			return resp, err
		}
		conn.Conn = withCheapCalls(conn.Conn)
		link.conn = conn
		link.stopAfterFunc = context.AfterFunc(ctx, func() { conn.Close() })
	}
	link.conn.BeginWait()
	defer link.conn.EndWait()
	_, err = link.conn.Write(binary.BigEndian.AppendUint64(nil, number))
	if err == nil {
		var in [responseBytes]byte
		_, err = io.ReadFull(link.conn, in[:])
		resp = decodeResponse(in[:])
	}
	if err != nil {
		link.stopAfterFunc()
		link.conn.Close()
		link.conn = nil
	}
	return resp, err
}

// DialError returns why the last attempt to connect to a peer failed, or nil if it succeeded or is
// the first one.
func (p *ReadIndexClient) DialError(peer string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if link := p.links[peer]; link != nil {
		if err := link.dialErr.Load(); err != nil {
			return *err
		}
	}
	return nil
}

// Keep closes the connections to all peers except for these.
func (p *ReadIndexClient) Keep(peers ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for peer, link := range p.links {
		if !slices.Contains(peers, peer) {
			link.end()
			delete(p.links, peer)
		}
	}
}

// Close closes all connections. Later requests are ignored.
func (p *ReadIndexClient) Close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.Keep()
}
