package consensus

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/consensus/internal/election"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/readindex"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// HoldSnapshot simulates a snapshot that stays in progress until release is called.
func (g *Group) HoldSnapshot() (release func()) {
	return harness.Suspend(func(take func() error) { g.components().store.Snapshot(g.ctx, take) })
}

// Demote turns a voter into a learner.
func (g *Group) Demote(id string) error {
	return g.components().raft.DemoteVoter(g.memberID(id), 0, 0).Error()
}

// CallElection starts an election as if the leader had crashed, provided that the node is following
// that leader in that term. It reports whether an election was started.
func (g *Group) CallElection(leader string, term uint64) bool {
	crashed := peer.Process{ID: string(g.memberID(leader)), Incarnation: "ended"}
	return g.components().elections.Campaign(election.Suspicion{Leader: crashed, Term: term, Since: time.Now()})
}

// TimeoutNow delivers a TimeoutNow message directly to raft, bypassing the transport's checks.
func (g *Group) TimeoutNow() bool {
	rpc := raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: g.header()}, RespChan: make(chan raft.RPCResponse, 1)}
	select {
	case g.components().transport.RPCs <- rpc:
		return true
	case <-time.After(time.Second):
		return false
	}
}

// Follow makes the node's raft believe that another node is the leader for term.
func (g *Group) Follow(leader *Group, term uint64) {
	respCh := make(chan raft.RPCResponse, 1)
	req := &raft.AppendEntriesRequest{RPCHeader: leader.header(), Term: term}
	g.components().transport.RPCs <- raft.RPC{Command: req, RespChan: respCh}
	<-respCh
}

// FreezeRaftState blocks raft's state transitions until release is called.
func (g *Group) FreezeRaftState() (release func()) {
	return harness.Suspend(func(wait func() error) {
		g.components().transport.CallElection(0, func() bool {
			_ = wait()
			return false
		})
	})
}

// HoldApply prevents the node from applying entries until release is called.
func (g *Group) HoldApply() (release func()) {
	released := make(chan struct{})
	hold := func() { <-released }
	g.fsm.BeforeApply.Store(&hold)
	return sync.OnceFunc(func() { close(released) })
}

// HasWaitingReads reports whether any reads are waiting for an index to be applied.
func (g *Group) HasWaitingReads() bool { return g.fsm.Advanced.HasWaiters() }

// ReadRounds returns the number of quorum rounds that the node has run as leader.
func (g *Group) ReadRounds() uint64 { return g.components().reads.QuorumRoundCount.Load() }

// UseVerifyLeader replaces our quorum rounds with raft's VerifyLeader. The returned channel is
// closed once raft has picked up the first call.
func (g *Group) UseVerifyLeader() (called chan struct{}) {
	called = make(chan struct{})
	once := sync.OnceFunc(func() { close(called) })
	g.components().reads.QuorumRounds.SetRunFunc(func(r *readindex.Round) {
		r.Term, r.Index = g.components().raft.CurrentTerm(), g.components().raft.CommitIndex()
		future := g.components().raft.VerifyLeader()

		// raft's main loop picks among ready events at random, so cycle it enough times to reach
		// ours.
		for range 30 {
			_ = g.components().raft.BootstrapCluster(raft.Configuration{}).Error() // always fails, since the node already has a log
		}

		once()
		r.Err = future.Error()
	})
	return called
}

// SetSuperseded takes the node out of service as if its cluster had been superseded. An empty
// reason puts it back in service.
func (g *Group) SetSuperseded(reason string) { g.standing.Set(standing.Superseded, reason) }

// UseAppliedIndex makes this leader use its applied index as the read index, instead of its commit
// index.
func (g *Group) UseAppliedIndex() {
	g.components().reads.QuorumRounds.SetRunFunc(func(r *readindex.Round) {
		g.components().reads.Leader.Run(r)
		r.Index = min(r.Index, g.fsm.Index.Load())
	})
}

// header returns the header for this node's Raft messages.
func (g *Group) header() raft.RPCHeader {
	return raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(g.components().replica.Self),
		Addr: g.components().transport.EncodePeer(g.components().replica.Self, ""),
	}
}

// SendTimeoutNow sends a TimeoutNow to another node, as in a leadership transfer. Unlike the real
// transport, it waits for the response even if this node is not the leader.
func (g *Group) SendTimeoutNow(to string) error {
	req := &raft.TimeoutNowRequest{RPCHeader: g.header()}
	req.Addr = fmt.Append(nil, g.Term()) // see transport.encodeTransferTerm
	return g.components().transport.Network.TimeoutNow(g.memberID(to), "", req, new(raft.TimeoutNowResponse))
}

// RPCHeader returns the header for this node's Raft messages.
func (g *Group) RPCHeader() raft.RPCHeader { return g.header() }

// Send sends a Raft message to another node. For an InstallSnapshotRequest, state is the snapshot's
// contents.
func (g *Group) Send(to string, message any, state []byte) error {
	id, trans := g.memberID(to), g.components().transport.Network
	switch req := message.(type) {
	case *raft.AppendEntriesRequest:
		return trans.AppendEntries(id, "", req, new(raft.AppendEntriesResponse))
	case *raft.RequestVoteRequest:
		return trans.RequestVote(id, "", req, new(raft.RequestVoteResponse))
	case *raft.RequestPreVoteRequest:
		return trans.RequestPreVote(id, "", req, new(raft.RequestPreVoteResponse))
	case *raft.InstallSnapshotRequest:
		return trans.InstallSnapshot(id, "", req, new(raft.InstallSnapshotResponse), bytes.NewReader(state))
	}
	return fmt.Errorf("unknown message %T", message)
}

// memberID returns the id of the named member, or name itself if there is no such member.
func (g *Group) memberID(name string) raft.ServerID {
	for _, m := range g.components().replica.Members() {
		if m.Name == name {
			return raft.ServerID(m.ID)
		}
	}
	return raft.ServerID(name)
}

// LastIndex returns the index of the last entry in the node's log.
func (g *Group) LastIndex() uint64 {
	if g.running.Load() == nil {
		return 0
	}
	return g.components().raft.LastIndex()
}

// RaftRunning reports whether raft has been started and not yet shut down. We can't use raft's
// State for this, because an election that races with the shutdown overwrites it.
func (g *Group) RaftRunning() bool {
	return g.running.Load() != nil && !errors.Is(g.components().raft.Snapshot().Error(), raft.ErrRaftShutdown)
}

// KnowsMember reports whether the node has recorded an incarnation of the named member.
func (g *Group) KnowsMember(name string) bool { return g.port.Incarnations.KnowsName(name) }

// components returns the Group's components. Raft must be running.
func (g *Group) components() *components { return g.running.Load() }

// RequestSupport asks the node to support a candidate whose last log entry is from lastTerm.
func (g *Group) RequestSupport(from string, lastTerm uint64) (supports bool, err error) {
	req := election.SupportRequest{Rank: election.Rank{Term: lastTerm}}
	resp, err := g.components().elections.HandleSupport(membership.Self{ID: string(g.memberID(from)), Name: from}, req)
	return resp.Supports, err
}

// A FakePeer speaks the Raft port's protocol, claiming the identity given by its fields.
type FakePeer struct {
	Cluster, Key, ID, Name, Incarnation string
	Address                             string // as it appears in raft's configuration; set by Listen
	Certs                               string // certificate directory; empty to disable TLS

	port   *peer.Port
	target string
}

// AsFakePeer returns a FakePeer with this node's identity, except for Certs. It sends from the
// node's own port until Listen is called.
func (g *Group) AsFakePeer() FakePeer {
	identity := g.dir.Identity()
	return FakePeer{
		Cluster:     identity.Cluster,
		Key:         identity.Key,
		ID:          identity.ID,
		Name:        g.cfg.Name,
		Incarnation: g.joiner.Incarnation,
		Address:     g.joiner.Local.Address(),
		port:        g.port,
	}
}

// Listen returns a copy of f that listens on addr and sends to the given node.
func (f FakePeer) Listen(t *testing.T, addr string, to *Group) FakePeer {
	t.Helper()
	f.target = to.Status().RaftAddr
	f.Address = membership.Server{ID: f.ID, Attributes: membership.Attributes{Name: f.Name, Raft: addr}}.Address()

	incarnations, err := peer.OpenIncarnations(filepath.Join(t.TempDir(), peer.IncarnationsFile), f.Incarnation)
	if err != nil {
		t.Fatal(err)
	}
	cfg := peer.Config{
		Listen:       addr,
		Incarnation:  f.Incarnation,
		Incarnations: incarnations,
		Node:         fakeNode{f, to.cfg.Name},
		Timeout:      time.Minute,
		Handlers:     func() *peer.Handlers { return nil },
		OnOlderCopy:  func(error) {},
		Log:          zap.NewNop(),
	}
	if f.Certs != "" {
		cfg.TLS = certs.On
		cfg.Certs, err = certs.Open(f.Certs, certs.Node, time.Now, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
	}

	f.port, err = peer.Listen(cfg)
	if err != nil {
		t.Fatal(err)
	}
	f.port.Serve()
	t.Cleanup(func() { f.port.Close() })
	return f
}

// Send sends one of the messages listed in docs/internals/consensus.md. It returns an error if the
// node rejects it.
func (f FakePeer) Send(t *testing.T, to *Group, message string) error {
	id := to.dir.Identity().ID
	switch {
	case message == "Q":
		_, err := f.port.Discover(t.Context(), to.Status().RaftAddr, peer.DiscoveryRequest{}, harness.WaitTimeout)
		return err
	case message == peer.Join || message == peer.Grow:
		resp, err := f.port.Discover(t.Context(), to.Status().RaftAddr, peer.DiscoveryRequest{Join: f.Address}, harness.WaitTimeout)
		if resp.Refused != "" {
			return errors.New(resp.Refused)
		}
		return err
	case len(message) == 1:
		conn, err := f.port.ConnectAt(t.Context(), message[0], id, []string{to.Status().RaftAddr})
		if err != nil {
			return err
		}
		return conn.Close()
	}

	rpc := peer.RPC[any, json.RawMessage]{Name: message, ResponseField: message}
	_, err := rpc.Call(t.Context(), f.port, id, map[string]string{"add": "n99"})
	if errors.As(err, new(*json.SyntaxError)) { // accepted, but the response uses a different field name
		return nil
	}
	return err
}

// fakeNode implements peer.Node for a FakePeer.
type fakeNode struct {
	claims     FakePeer
	targetName string
}

func (n fakeNode) Self() membership.Self {
	return membership.Self{Cluster: n.claims.Cluster, ID: n.claims.ID, Name: n.claims.Name}
}

func (n fakeNode) Identity() datadir.Identity {
	return datadir.Identity{Cluster: n.claims.Cluster, Key: n.claims.Key}
}

func (n fakeNode) Admit(membership.Hello, []datadir.Predecessor) error { return nil }
func (n fakeNode) IsMember(membership.Self, string) bool               { return false }
func (n fakeNode) WasRemoved(string) bool                              { return false }
func (n fakeNode) Excludes(string) bool                                { return false }
func (n fakeNode) AddressesOf(string) []string                         { return []string{n.claims.target} }
func (n fakeNode) NameOf(string) string                                { return n.targetName }

func (n fakeNode) Receive(req peer.DiscoveryRequest) peer.DiscoveryResponse {
	f := n.claims
	resp := peer.DiscoveryResponse{
		Cluster:     f.Cluster,
		Member:      f.ID,
		Name:        f.Name,
		Incarnation: f.Incarnation,
		Address:     f.Address,
		Format:      kv.ReadableFormat,
	}
	return resp.SignedBy(f.Key, f.Cluster, req.Nonce)
}

// DialLiveness opens a liveness connection to a node. The returned function blocks until the
// connection is closed.
func (f FakePeer) DialLiveness(t *testing.T, to *Group) (awaitClose func() error) {
	t.Helper()
	conn, err := f.port.Connect(t.Context(), peer.StreamLiveness, to.dir.Identity().ID)
	if err != nil {
		t.Fatal(err)
	}

	return func() error {
		defer conn.Close()
		_ = conn.SetReadDeadline(time.Now().Add(10 * time.Second))
		_, err := conn.Read(make([]byte, 1))
		return err
	}
}
