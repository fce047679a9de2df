// Package peer implements the port that members use to talk to each other. On every connection, both
// sides first prove that they are members (authenticate.go). Connections carry raft's RPCs, other
// packages' RPCs (rpc.go) and ReadIndex requests, for which JSON would be too slow. rights.go lists
// all the messages and who may send them.
package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/program/logs"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/memlimit"
	"go.uber.org/zap"
)

// The kinds of connections. The kind is the first byte that the caller sends.
const (
	StreamRaft      = 'R' // raft's RPCs
	streamRPC       = 'C' // requests and responses of RPCs in JSON frames, until the byte of another kind follows
	StreamLiveness  = 'W' // no data: a closed connection shows that the process has exited
	StreamTerm      = 'T' // ReadIndex requests for the node's term
	StreamIndex     = 'I' // ReadIndex requests for the log index that a read must wait for
	StreamForward   = 'F' // a follower's writes: see package forward
	StreamDiscovery = 'Q' // one DiscoveryRequest, without a handshake
)

// readIndexIdle is how long a connection for ReadIndex requests stays open without one.
const readIndexIdle = time.Minute

// Hello is the first frame of a connection. It names the calling member and the member that it
// wants to reach, because an address identifies neither.
type Hello struct {
	Cluster     string `json:"cluster"`
	From        string `json:"from"`        // name of the caller, for logs
	Member      string `json:"member"`      // member id of the caller
	To          string `json:"to"`          // id of the member that the caller wants to reach
	Incarnation string `json:"incarnation"` // random id of this start of the caller's process
	Nonce       string `json:"nonce"`
	// Origin and Generation are those of Cluster (see datadir.Identity), and let the acceptor tell
	// whether its own cluster is a successor.
	Origin     string `json:"origin"`
	Generation uint64 `json:"generation,omitempty"`
	// Request has the numbers of the acceptor's incarnations whose ids the caller wants to know.
	Request []uint64 `json:"request,omitempty"`

	incarnationHistory // embedded, so that its fields are part of the same JSON object
}

// HelloReply is the last frame of the handshake.
type HelloReply struct {
	Error       string `json:"error,omitempty"`
	Incarnation string `json:"incarnation"` // as in Hello, but of the acceptor
	// Format is the newest format of the state that the acceptor can read; 0 means the first format.
	Format uint64 `json:"format,omitempty"`
	// Memory is the acceptor's memory limit in bytes, from which the leader derives the quota.
	Memory uint64 `json:"memory,omitempty"`
	incarnationHistory
	// Others has the latest incarnations that the acceptor knows of the other members, by member id.
	Others    map[string]incarnationHistory `json:"others,omitempty"`
	Older     bool                          `json:"older,omitempty"`      // the caller's data directory is an older copy
	TokenHash string                        `json:"token_hash,omitempty"` // of the acceptor's process token for the caller
}

// Port is a node's port for the other members. It implements raft.StreamLayer, and serves the
// cluster's other requests on the same port, as Consul and rqlite do. It is open before raft runs,
// since new nodes ask each other which member they are. Until then, it refuses raft's connections.
type Port struct {
	Config
	ln     *connlimit.Listener // limits the connections that are not authenticated yet
	self   Hello               // without Cluster, To, Nonce and Request
	secret string              // of this process, for its process tokens
	tlsLog *zap.Logger         // sampled, because any caller can cause its warnings

	isRaftOpen chan struct{} // closed by OpenRaft
	streams    chan net.Conn
	ctx        context.Context // cancelled when the port closes
	end        context.CancelFunc
	raftCtx    context.Context // cancelled by CloseRaft
	endRaft    context.CancelFunc
	wg         sync.WaitGroup

	locations sync.Map // Location by member id

	mu      sync.Mutex
	open    map[*inbound]streamGroup // opened by peers; the value is zero unless the peer is a member
	dialled map[*Outbound]bool       // opened by this node; the value is true for spare ones
	remotes map[string]*remote       // by member id
	// slowHandshakes counts the unfinished handshakes that may take long, by the caller's address.
	slowHandshakes map[netip.Addr]int
}

// Config has the settings of a Port. The port calls its functions from any goroutine.
type Config struct {
	Network      Network // nil: TCP
	Listen       string  // host:port
	Incarnation  string  // random id of this start of the node's process
	Node         Node
	Incarnations *Incarnations
	Memory       uint64        // the node's limit, for HelloReply.Memory and the limit on connections
	Timeout      time.Duration // after which a member that is silent counts as unreachable: see stall.go
	Certs        *certs.Store  // nil if TLS is off
	TLS          certs.Mode
	Log          *zap.Logger

	// RaftStarted is closed when raft runs. Handlers returns nil until then.
	RaftStarted <-chan struct{}
	Handlers    func() *Handlers

	// OnRaftDial is called when a member has accepted a connection for raft, before raft uses it.
	OnRaftDial func(member string, reply HelloReply)
	// OnOlderCopy is called when a member reports that this node's data directory is an older copy.
	OnOlderCopy func(error)
	// OnSuccessor is called when the node at a member's address has proven that this node's cluster
	// has a successor. It belongs to the successor, or passes on what it has learned.
	OnSuccessor func(s Succession, member, addr string)
	// Successor returns the successor that this node knows of, or nil. The function may be nil.
	Successor func() *Succession
	// OnFailure is called when the port cannot accept connections any more.
	OnFailure func(error)
}

// Timeout returns the default of Config.Timeout. Nodes that are far from each other have a longer
// heartbeat timeout, and need more time for requests too.
func Timeout(heartbeat time.Duration) time.Duration { return max(2*time.Second, 2*heartbeat) }

// Handlers respond to the requests that need raft.
type Handlers struct {
	RPCs      map[string]Handler
	ReadIndex map[byte]func(member string) ReadIndexResponse // by kind of stream
	Forward   func(c net.Conn, member string)                // serves a StreamForward until it closes
	// OnRaftStreamEnd is called when a raft connection opened by a peer closes.
	OnRaftStreamEnd func()
}

// Location is the address at which a member was reached last, and the incarnation and the token hash
// of its process that responded there.
type Location struct{ Addr, Incarnation, TokenHash string }

// Node is what the port needs to know about its node.
type Node interface {
	Self() membership.Self
	Identity() datadir.Identity // of the data directory
	// Admit returns an error unless the node accepts the caller as a member. lineage has the keys
	// that the caller sent, and is nil if the node has the cluster's key already.
	Admit(h membership.Hello, lineage []datadir.Predecessor) error
	// IsMember reports whether a caller that knows the cluster's key is a member. It may ask other
	// nodes.
	IsMember(caller membership.Self, key string) bool
	// Excludes reports whether the node is certain that no member has this id. It returns immediately.
	Excludes(member string) bool
	// WasRemoved asks the other members whether one that this node's log lists has been removed since.
	WasRemoved(member string) bool
	AddressesOf(member string) []string
	NameOf(member string) string                // "" if the node does not know the member
	Receive(DiscoveryRequest) DiscoveryResponse // returns the response to a discovery request
}

// Listen opens the port. Serve must be called to accept connections.
func Listen(cfg Config) (*Port, error) {
	if cfg.Network == nil {
		cfg.Network = TCP{}
	}
	ln, err := cfg.Network.Listen(cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("open the raft port: %w", err)
	}
	cfg.Log = cfg.Log.Named("port")
	self := cfg.Node.Self()
	ctx, end := context.WithCancel(context.Background())
	raftCtx, endRaft := context.WithCancel(ctx)
	return &Port{
		Config:     cfg,
		ln:         connlimit.New(ln, memlimit.OtherConns(cfg.Memory), cfg.Log),
		self:       Hello{From: self.Name, Member: self.ID, Incarnation: cfg.Incarnation, incarnationHistory: cfg.Incarnations.history()},
		streams:    make(chan net.Conn),
		ctx:        ctx,
		end:        end,
		raftCtx:    raftCtx,
		endRaft:    endRaft,
		isRaftOpen: make(chan struct{}),
		open:       make(map[*inbound]streamGroup),
		dialled:    make(map[*Outbound]bool),
		remotes:    make(map[string]*remote),
		secret:     newNonce(),
		tlsLog:     logs.OncePerMinute(cfg.Log),

		slowHandshakes: make(map[netip.Addr]int),
	}, nil
}

// Serve starts to accept connections, until Close.
func (p *Port) Serve() {
	p.wg.Go(p.closeStalled)
	p.wg.Go(func() {
		for {
			c, err := p.ln.Accept()
			if err != nil {
				if !errors.Is(err, net.ErrClosed) {
					p.OnFailure(fmt.Errorf("the raft port failed: %w", err))
				}
				return
			}
			in := &inbound{Conn: c, raw: c, port: p}
			if !p.ln.Admit(&in.limit, in, connlimit.AddressOf(c)) {
				c.Close()
				continue
			}
			p.wg.Go(func() { p.handle(in) })
		}
	})
}

// OpenRaft lets raft accept and open connections. Call it once.
func (p *Port) OpenRaft() { close(p.isRaftOpen) }

// inbound is a connection that a peer has opened.
type inbound struct {
	limit    connlimit.Client // limits the connections during the handshake
	net.Conn                  // encrypted after the handshake, if TLS is on
	raw      net.Conn
	port     *Port
	member   string // id of the caller; empty unless the handshake has shown that it is a member

	responding atomic.Bool // an RPC is in progress; see Port.Recheck
}

// CloseSoon implements connlimit.Holder. The port may close a connection during the handshake to
// make room for another one.
func (c *inbound) CloseSoon() { c.raw.Close() }

// Close implements net.Conn. When raft closes one of its connections, it has processed everything
// that the peer sent.
func (c *inbound) Close() error {
	err := c.Conn.Close()
	c.port.mu.Lock()
	group := c.port.open[c]
	delete(c.port.open, c)
	c.port.mu.Unlock()
	if h := c.port.Handlers(); h != nil && group.kind == StreamRaft {
		h.OnRaftStreamEnd()
	}
	return err
}

// caller is the other side of an inbound connection, after the handshake.
type caller struct {
	hello  Hello
	sender Sender
}

// handle performs the handshake, and then serves the connection.
func (p *Port) handle(c *inbound) {
	defer p.ln.Release(&c.limit)
	var kind byte
	var from caller
	err := p.register(c, streamGroup{})
	if err == nil {
		kind, from, err = p.handshake(c)
	}
	switch {
	case err != nil:
		p.Log.Debug("connection rejected", zap.Stringer("remote", c.RemoteAddr()), zap.Error(err))
		p.warnOfTLSMismatch(c.RemoteAddr().String(), err)
	case kind != StreamDiscovery && p.serve(c, kind, from):
		return // raft closes the connection
	}
	c.Close()
}

// serve responds to the caller's requests until the connection closes. It returns true immediately if raft
// has taken over the connection.
func (p *Port) serve(c *inbound, kind byte, from caller) bool {
	if from.sender == Member { // other callers remain under the limits for strangers
		p.ln.Release(&c.limit)
		c.member = from.hello.Member
		group := streamGroup{Process{from.hello.Member, from.hello.Incarnation}, kind}
		if c.SetDeadline(time.Time{}) != nil || p.register(c, group) != nil {
			return false
		}
	}
	switch kind {
	case StreamRaft:
		// The directory may have changed its cluster since the handshake.
		if p.Node.Admit(from.hello.membership(), nil) != nil {
			return false
		}
		select {
		case p.streams <- c:
			return true
		case <-p.ctx.Done():
		}
	case StreamLiveness:
		_, _ = io.Copy(io.Discard, c) // until either side closes
	case StreamTerm, StreamIndex:
		p.serveReadIndex(c, from.hello.Member, p.Handlers().ReadIndex[kind])
	case StreamForward:
		p.Handlers().Forward(c, from.hello.Member)
	case streamRPC:
		next, err := p.serveRPCs(c, from)
		if err == nil && next != kind && p.mayOpen(next, from.sender) == nil {
			return p.serve(c, next, from) // a spare connection becomes a stream of another kind
		}
	}
	return false
}

// LastLocation returns where a member was reached last, or the zero Location if it never was.
func (p *Port) LastLocation(member string) Location {
	stored, _ := p.locations.Load(member)
	location, _ := stored.(Location)
	return location
}

// Accept returns the next connection for raft. It implements net.Listener.
func (p *Port) Accept() (net.Conn, error) {
	select {
	case c := <-p.streams:
		return c, nil
	case <-p.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Addr is the address that the port listens on. It implements net.Listener.
func (p *Port) Addr() net.Addr { return p.ln.Addr() }

// Close closes the port, and waits for its goroutines. raft's transport calls it after raft has
// shut down, and closes the connections that raft has taken over itself.
func (p *Port) Close() error {
	p.mu.Lock()
	p.end()
	for c, group := range p.open {
		if group.kind != StreamRaft {
			c.raw.Close()
		}
	}
	for c, isSpare := range p.dialled {
		if isSpare {
			c.raw.Close()
		}
	}
	p.mu.Unlock()
	p.ln.Close()
	p.wg.Wait()
	return nil
}

// Process identifies a process of a member. After a restart, the member has another Incarnation.
type Process struct {
	Member      string // member id
	Incarnation string // see Config.Incarnation
}

// streamGroup identifies the connections of one kind that one process of a peer has opened.
type streamGroup struct {
	process Process
	kind    byte
}

// maxStreams limits the connections of one kind from one process of a peer. So a faulty member cannot
// use up this node's file descriptors. A correct member has at most 8 spare connections, and 3 in
// raft's pool.
const maxStreams = 32

// register records what a connection is used for, until it is closed. It returns an error if the
// peer has too many such connections, or if the port is closed.
func (p *Port) register(c *inbound, group streamGroup) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	same := 0
	for _, other := range p.open {
		if other == group {
			same++
		}
	}
	switch {
	case p.ctx.Err() != nil:
		return net.ErrClosed
	case group.kind != 0 && same >= maxStreams:
		return fmt.Errorf("member %s has reached the limit of %d open connections of kind %q", group.process.Member, maxStreams, group.kind)
	}
	p.open[c] = group
	return nil
}

// HasRaftStreamsOf reports whether a peer has a connection for raft open to this node. If
// peer.Incarnation is empty, any incarnation of the member counts, and if peer.Member is empty, any
// peer. Whatever raft received over earlier connections is in the log.
func (p *Port) HasRaftStreamsOf(peer Process) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, group := range p.open {
		isSameMember := peer.Member == "" || peer.Member == group.process.Member
		isSameIncarnation := peer.Incarnation == "" || peer.Incarnation == group.process.Incarnation
		if group.kind == StreamRaft && isSameMember && isSameIncarnation {
			return true
		}
	}
	return false
}
