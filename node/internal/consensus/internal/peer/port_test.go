package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// openPort starts a Port backed by a fakeNode, applying opts to the default test configuration.
func openPort(t testing.TB, id, incarnation string, other ...func(*Config)) *Port {
	t.Helper()
	known, err := OpenIncarnations(filepath.Join(t.TempDir(), IncarnationsFile), incarnation)
	if err != nil {
		t.Fatal(err)
	}

	node := &fakeNode{id: id, incarnation: incarnation, lineage: []datadir.Predecessor{{Cluster: "c", Key: "key"}}}
	node.raftStarted = make(chan struct{})
	cfg := Config{
		RaftStarted: node.raftStarted, Handlers: node.handlers.Load,
		Listen: "127.0.0.1:0", Incarnation: incarnation, Node: node, Incarnations: known, Timeout: 2 * time.Second,
		OnRaftDial: func(string, HelloReply) {}, OnOlderCopy: func(error) {}, OnFailure: func(error) {}, Log: zap.NewNop(),
	}
	for _, f := range other {
		f(&cfg)
	}

	p, err := Listen(cfg)
	if err != nil {
		t.Fatal(err)
	}
	p.Serve()
	t.Cleanup(func() { p.Close() })
	return p
}

// fakeNode implements Node. It uses its member ID as its name.
type fakeNode struct {
	id          string
	incarnation string
	lineage     []datadir.Predecessor // nil until the node joins a cluster
	at          map[string][]string   // keyed by member ID
	removed     sync.Map              // set of removed member IDs

	handlers    atomic.Pointer[Handlers]
	raftStarted chan struct{}
}

// startRaft installs h and tells the port that raft has started.
func startRaft(p *Port, h *Handlers) {
	node := p.Node.(*fakeNode)
	node.handlers.Store(h)
	close(node.raftStarted)
}

func (f *fakeNode) Self() membership.Self {
	return membership.Self{Cluster: f.Identity().Cluster, ID: f.id, Name: f.id}
}

func (f *fakeNode) Identity() datadir.Identity {
	if len(f.lineage) == 0 {
		return datadir.Identity{}
	}
	own := f.lineage[0]
	return datadir.Identity{Cluster: own.Cluster, Key: own.Key, Generation: own.Generation, Predecessors: f.lineage[1:]}
}

func (f *fakeNode) AddressesOf(member string) []string { return f.at[member] }

func (f *fakeNode) IsMember(caller membership.Self, _ string) bool { return !f.Excludes(caller.ID) }

func (f *fakeNode) WasRemoved(string) bool { return false }
func (f *fakeNode) Excludes(member string) bool {
	_, removed := f.removed.Load(member)
	return removed
}

func (f *fakeNode) NameOf(member string) string { return member }

func (f *fakeNode) Receive(q DiscoveryRequest) DiscoveryResponse {
	return DiscoveryResponse{Member: f.id, Name: f.id, Incarnation: f.incarnation}.SignedBy(f.Identity().Key, f.Identity().Cluster, q.Nonce)
}

func (f *fakeNode) Admit(h membership.Hello, lineage []datadir.Predecessor) error {
	if f.lineage == nil {
		f.lineage = lineage
	}
	_, err := membership.Receive(f.Self(), h)
	return err
}

// A liveness connection should report the acceptor's incarnation, carry no data, and close when the
// port does.
func TestLivenessStream(t *testing.T) {
	t.Parallel()
	a, b := openPort(t, "a", "incarnation of a"), openPort(t, "b", "incarnation of b")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	if _, err := b.connectTo(ctx, StreamLiveness, "c", a.Addr().String()); err == nil || !strings.Contains(err.Error(), ", not member c") {
		t.Errorf("connecting to another member: got %v, want an error that the peer is not member c", err)
	}

	c, err := b.connectTo(ctx, StreamLiveness, "a", a.Addr().String())
	if err != nil || c.Reply.Incarnation != "incarnation of a" {
		t.Fatalf("connectTo = %+v, %v, want a connection to the incarnation of a", c, err)
	}
	defer c.Close()

	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	if n, err := io.Copy(io.Discard, c); n != 0 || err != nil && strings.Contains(err.Error(), "timeout") {
		t.Errorf("got %d bytes and error %v, want the end of the connection", n, err)
	}
}

// A raft connection should be attributed to the member and incarnation that opened it, from the
// handshake until raft closes it.
func TestStreamsAreCounted(t *testing.T) {
	t.Parallel()
	a, b := openPort(t, "a", "1"), openPort(t, "b", "2")
	startRaft(a, &Handlers{OnRaftStreamEnd: func() {}})
	a.OpenRaft()
	b.OpenRaft()
	b.Node.(*fakeNode).at = map[string][]string{"a": {a.Addr().String()}}

	dialled, err := b.Dial("a", time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer dialled.Close()
	accepted, err := a.Accept()
	if err != nil {
		t.Fatal(err)
	}

	peer := Process{"b", "2"}
	anyIncarnation := Process{Member: peer.Member}
	if !a.HasRaftStreamsOf(peer) || !a.HasRaftStreamsOf(anyIncarnation) {
		t.Error("the open connection does not count")
	}
	if a.HasRaftStreamsOf(Process{"b", "1"}) {
		t.Error("the connection counts for another incarnation")
	}

	for range 2 {
		if err := accepted.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			t.Fatalf("Close: got %v, want nil or net.ErrClosed", err)
		}
	}
	if a.HasRaftStreamsOf(peer) || a.HasRaftStreamsOf(anyIncarnation) {
		t.Error("the connection still counts after its end")
	}
}

// A member that presents another member's certificate must be rejected in both directions, even if
// it knows the cluster key. The logged warning should name both members.
func TestCertificateOfAnotherMember(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	var hosts []certs.Host
	for _, name := range []string{"n1", "n2"} {
		hosts = append(hosts, certs.Host{Kind: certs.Node, Name: name})
	}
	if _, err := certs.Issue(dir, time.Now(), false, hosts...); err != nil {
		t.Fatal(err)
	}

	core, logs := observer.New(zap.WarnLevel)
	open := func(id, certificate string) *Port {
		return openPort(t, id, "i", func(c *Config) {
			store, err := certs.Open(filepath.Join(dir, certificate), certs.Node, time.Now, zap.NewNop())
			if err != nil {
				t.Fatal(err)
			}
			c.Certs, c.TLS, c.Log = store, certs.On, zap.New(core)
		})
	}

	n1 := open("n1", "n1")
	for _, claimed := range []string{"n2", "n3"} {
		c, err := open(claimed, "n2").connectTo(t.Context(), StreamLiveness, "n1", n1.Addr().String())
		if c != nil {
			c.Close()
		}
		if (err == nil) != (claimed == "n2") {
			t.Errorf("a member with the certificate of n2 claims to be %s: got %v, want success only as n2", claimed, err)
		}
	}

	if _, err := n1.connectTo(t.Context(), StreamLiveness, "n3", open("n3", "n2").Addr().String()); err == nil || !strings.Contains(err.Error(), "want n3.node.dengine") {
		t.Errorf("a connection to n3, which has the certificate of n2: got %v, want an error that names n3.node.dengine", err)
	}
	if _, err := n1.Discover(t.Context(), open("n3", "n2").Addr().String(), DiscoveryRequest{}, harness.Patience); err == nil || !strings.Contains(err.Error(), "claims to be n3, but its certificate is for node n2") {
		t.Errorf("a discovery request at n3, which has the certificate of n2: got %v, want an error that names both nodes", err)
	}

	const warning = "the caller's certificate is for node n2, but the caller claims to be n3"
	if warnings := fmt.Sprint(logs.All()); !strings.Contains(warnings, warning) {
		t.Errorf("logged warnings = %s, want them to include %q", warnings, warning)
	}
}

// Cancelling the context should abort a connection attempt to an unresponsive peer.
func TestConnectEndsWithItsContext(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	p := openPort(t, "a", "1")

	// Cancel explicitly. With a deadline, the dialer's own timer could fire before the context's.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	time.AfterFunc(20*time.Millisecond, cancel)
	if _, err := p.connectTo(ctx, StreamLiveness, "b", silent.Addr().String()); err == nil || ctx.Err() == nil {
		t.Errorf("connectTo a silent peer: got error %v and context error %v, want both to be set", err, ctx.Err())
	}
}

// Only a few pending handshakes per address should be given the longer timeout, and one address
// must not use up another's allowance.
func TestSlowHandshakesAreLimitedForEachAddress(t *testing.T) {
	t.Parallel()
	p := openPort(t, "a", "1")
	stranger := netip.MustParseAddr("192.0.2.1")
	var end func()
	for range maxSlowHandshakes {
		_, end = p.beginHandshake(stranger)
	}

	if step, _ := p.beginHandshake(stranger); step != p.Timeout {
		t.Errorf("handshake timeout once over the limit = %v, want %v", step, p.Timeout)
	}
	if step, _ := p.beginHandshake(netip.MustParseAddr("192.0.2.2")); step != p.StallTimeout() {
		t.Errorf("handshake timeout for another address = %v, want %v", step, p.StallTimeout())
	}

	end()
	if step, _ := p.beginHandshake(stranger); step != p.StallTimeout() {
		t.Errorf("handshake timeout after a slot was freed = %v, want %v", step, p.StallTimeout())
	}
}
