package peer

import (
	"context"
	"errors"
	"fmt"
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
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// openPort starts a Port backed by a fakeNode, applying opts to the default test configuration.
func openPort(t testing.TB, id, incarnation string, opts ...func(*Config)) *Port {
	t.Helper()
	incarnations, err := OpenIncarnations(filepath.Join(t.TempDir(), IncarnationsFile), incarnation)
	if err != nil {
		t.Fatal(err)
	}

	node := &fakeNode{id: id, incarnation: incarnation, lineage: []datadir.Predecessor{{Cluster: "c", Key: "key"}}}
	node.format = kv.ReadableFormat
	node.raftStarted = make(chan struct{})
	cfg := Config{
		Listen:       "127.0.0.1:0",
		Incarnation:  incarnation,
		Node:         node,
		Incarnations: incarnations,
		Timeout:      2 * time.Second,
		Log:          zap.NewNop(),
		RaftStarted:  node.raftStarted,
		Handlers:     node.handlers.Load,
		OnRaftDial:   func(string, HelloReply) {},
		OnOlderCopy:  func(error) {},
		OnFailure:    func(error) {},
	}
	for _, f := range opts {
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

// wantErrorContaining checks that op failed with an error containing want.
func wantErrorContaining(t *testing.T, op string, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%s: error = %v, want it to contain %q", op, err, want)
	}
}

// fakeNode implements Node. It uses its member ID as its name.
type fakeNode struct {
	id          string
	incarnation string
	format      uint64
	lineage     []datadir.Predecessor // nil until the node joins a cluster
	addrs       map[string][]string   // keyed by member ID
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
	identity := f.lineage[0]
	return datadir.Identity{Cluster: identity.Cluster, Key: identity.Key, Generation: identity.Generation, Predecessors: f.lineage[1:]}
}

func (f *fakeNode) AddressesOf(member string) []string { return f.addrs[member] }

func (f *fakeNode) IsMember(caller membership.Self, _ string) bool { return !f.Excludes(caller.ID) }

func (f *fakeNode) WasRemoved(string) bool { return false }
func (f *fakeNode) Excludes(member string) bool {
	_, removed := f.removed.Load(member)
	return removed
}

func (f *fakeNode) NameOf(member string) string { return member }

func (f *fakeNode) Receive(req DiscoveryRequest) DiscoveryResponse {
	resp := DiscoveryResponse{Member: f.id, Name: f.id, Incarnation: f.incarnation, Format: f.format}
	return resp.SignedBy(f.Identity().Key, f.Identity().Cluster, req.Nonce)
}

func (f *fakeNode) Admit(h membership.Hello, lineage []datadir.Predecessor) error {
	if f.lineage == nil {
		f.lineage = lineage
	}
	_, err := membership.CheckHello(f.Self(), h)
	return err
}

// A liveness connection should report the acceptor's incarnation, carry no data, and close when the
// port does.
func TestPeersAreDisconnectedWhenRaftPortCloses(t *testing.T) {
	t.Parallel()
	a, b := openPort(t, "a", "incarnation of a"), openPort(t, "b", "incarnation of b")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	_, err := b.connectTo(ctx, StreamLiveness, "c", a.Addr().String())
	wantErrorContaining(t, "connecting with the wrong member ID", err, ", not member c")

	c, err := b.connectTo(ctx, StreamLiveness, "a", a.Addr().String())
	if err != nil {
		t.Fatalf("connectTo: %v", err)
	}
	defer c.Close()
	if got, want := c.Reply.Incarnation, "incarnation of a"; got != want {
		t.Errorf("the handshake reply identifies the server process as %q, want %q", got, want)
	}

	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	wantClosed(t, c)
}

// A raft connection should be attributed to the member and incarnation that opened it, from the
// handshake until raft closes it.
func TestIncomingRaftConnectionsAreTrackedUntilClosed(t *testing.T) {
	t.Parallel()
	a, b := openPort(t, "a", "1"), openPort(t, "b", "2")
	startRaft(a, &Handlers{OnRaftStreamEnd: func() {}})
	a.OpenRaft()
	b.OpenRaft()
	b.Node.(*fakeNode).addrs = map[string][]string{"a": {a.Addr().String()}}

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
	anyIncarnation := Process{ID: peer.ID}
	check := func(when string, from Process, want bool) {
		t.Helper()
		if got := a.HasRaftStreamsFrom(from); got != want {
			t.Errorf("%s: HasRaftStreamsFrom(%+v) = %v, want %v", when, from, got, want)
		}
	}
	check("while open", peer, true)
	check("while open", anyIncarnation, true)
	check("while open", Process{"b", "1"}, false)

	for range 2 {
		if err := accepted.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			t.Fatalf("Close: got %v, want nil or net.ErrClosed", err)
		}
	}
	check("after Close", peer, false)
	check("after Close", anyIncarnation, false)
}

// A member that presents another member's certificate must be rejected in both directions, even if
// it knows the cluster key. The logged warning should name both members.
func TestMemberWithWrongCertificateIsRejected(t *testing.T) {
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
		if wantErr := claimed != "n2"; (err != nil) != wantErr {
			t.Errorf("connecting as %s with n2's certificate: error = %v, want error: %v", claimed, err, wantErr)
		}
	}

	_, err := n1.connectTo(t.Context(), StreamLiveness, "n3", open("n3", "n2").Addr().String())
	wantErrorContaining(t, "connecting to an impostor", err, "want n3.node.dengine")

	_, err = n1.Discover(t.Context(), open("n3", "n2").Addr().String(), DiscoveryRequest{}, harness.WaitTimeout)
	wantErrorContaining(t, "discovering an impostor", err, "claims to be n3, but its certificate is for node n2")

	const warning = "the caller's certificate is for node n2, but the caller claims to be n3"
	if warnings := fmt.Sprint(logs.All()); !strings.Contains(warnings, warning) {
		t.Errorf("logged warnings = %s, want them to include %q", warnings, warning)
	}
}

// Cancelling the context should abort a connection attempt to an unresponsive peer.
func TestCancellingContextAbortsConnect(t *testing.T) {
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
	_, err = p.connectTo(ctx, StreamLiveness, "b", silent.Addr().String())

	if err == nil {
		t.Error("connecting to an unresponsive peer succeeded, want an error")
	}
	if ctx.Err() == nil {
		t.Errorf("connectTo returned %v before the context was cancelled", err)
	}
}

// Only a few pending handshakes per address should be given the longer timeout, and one address
// must not use up another's allowance.
func TestSlowHandshakesAreLimitedPerAddress(t *testing.T) {
	t.Parallel()
	p := openPort(t, "a", "1")
	stranger := netip.MustParseAddr("192.0.2.1")
	var done func()
	for range maxSlowHandshakes {
		_, done = p.beginHandshake(stranger)
	}

	if stepTimeout, _ := p.beginHandshake(stranger); stepTimeout != p.Timeout {
		t.Errorf("timeout for an address with too many pending handshakes = %v, want %v", stepTimeout, p.Timeout)
	}
	if stepTimeout, _ := p.beginHandshake(netip.MustParseAddr("192.0.2.2")); stepTimeout != p.StallTimeout() {
		t.Errorf("timeout for an address with no pending handshakes = %v, want %v", stepTimeout, p.StallTimeout())
	}

	done()
	if stepTimeout, _ := p.beginHandshake(stranger); stepTimeout != p.StallTimeout() {
		t.Errorf("timeout for an address that is back under its handshake limit = %v, want %v", stepTimeout, p.StallTimeout())
	}
}
