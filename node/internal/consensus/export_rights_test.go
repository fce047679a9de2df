package consensus

import (
	"encoding/json"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// Caller is a program that speaks the protocol of the Raft port, and claims what its fields say.
type Caller struct {
	Cluster, Key, ID, Name, Incarnation string
	Address                             string // for raft's configuration; Listen sets it
	Certs                               string // directory; "" without TLS

	port   *peer.Port
	target string
}

// AsCaller returns what this node claims, without Certs. The result sends from the node's own port, until its
// Listen is called.
func (g *Group) AsCaller() Caller {
	own := g.dir.Identity()
	return Caller{Cluster: own.Cluster, Key: own.Key, ID: own.Member, Name: g.cfg.ID, Incarnation: g.joiner.Incarnation, Address: g.joiner.Own.Address(), port: g.port}
}

// Listen returns the caller with a port of its own, which sends to the node to.
func (c Caller) Listen(t *testing.T, addr string, to *Group) Caller {
	t.Helper()
	c.target = to.Status().RaftAddr
	c.Address = membership.Server{ID: c.ID, Attributes: membership.Attributes{Name: c.Name, Raft: addr}}.Address()
	cfg := peer.Config{Listen: addr, Incarnation: c.Incarnation, Node: callerNode{c, to.cfg.ID}, Timeout: time.Minute, OnOlderCopy: func(error) {}, Log: zap.NewNop()}
	cfg.Handlers = func() *peer.Handlers { return nil }
	var err error
	cfg.Incarnations, err = peer.OpenIncarnations(filepath.Join(t.TempDir(), peer.IncarnationsFile), c.Incarnation)
	if err == nil && c.Certs != "" {
		cfg.TLS = certs.On
		cfg.Certs, err = certs.Open(c.Certs, certs.Node, time.Now, zap.NewNop())
	}
	if err == nil {
		c.port, err = peer.Listen(cfg)
	}
	if err != nil {
		t.Fatal(err)
	}
	c.port.Serve()
	t.Cleanup(func() { c.port.Close() })
	return c
}

// Send sends a message of the table in peer/DESIGN.md, and returns an error if the node refuses it.
func (c Caller) Send(t *testing.T, to *Group, message string) error {
	id := to.dir.Identity().Member
	switch {
	case message == "Q":
		_, err := c.port.Discover(t.Context(), to.Status().RaftAddr, peer.DiscoveryRequest{}, harness.Patience)
		return err
	case message == peer.Join || message == peer.Grow:
		i, err := c.port.Discover(t.Context(), to.Status().RaftAddr, peer.DiscoveryRequest{Join: c.Address}, harness.Patience)
		if i.Refused != "" {
			return errors.New(i.Refused)
		}
		return err
	case len(message) == 1:
		conn, err := c.port.ConnectAt(t.Context(), message[0], id, []string{to.Status().RaftAddr})
		if err != nil {
			return err
		}
		return conn.Close()
	}
	rpc := peer.RPC[any, json.RawMessage]{Name: message, ResponseField: message}
	_, err := rpc.Call(t.Context(), c.port, id, map[string]string{"add": "n99"})
	if errors.As(err, new(*json.SyntaxError)) { // the response is in a field with another name
		return nil
	}
	return err
}

// callerNode implements peer.Node for a Caller.
type callerNode struct {
	claims     Caller
	targetName string
}

func (n callerNode) Self() membership.Self {
	return membership.Self{Cluster: n.claims.Cluster, ID: n.claims.ID, Name: n.claims.Name}
}

func (n callerNode) Identity() datadir.Identity {
	return datadir.Identity{Cluster: n.claims.Cluster, Key: n.claims.Key}
}

func (n callerNode) Admit(membership.Hello, []datadir.Predecessor) error { return nil }
func (n callerNode) IsMember(membership.Self, string) bool               { return false }
func (n callerNode) WasRemoved(string) bool                              { return false }
func (n callerNode) Excludes(string) bool                                { return false }
func (n callerNode) AddressesOf(string) []string                         { return []string{n.claims.target} }
func (n callerNode) NameOf(string) string                                { return n.targetName }

func (n callerNode) Receive(q peer.DiscoveryRequest) peer.DiscoveryResponse {
	c := n.claims
	i := peer.DiscoveryResponse{Cluster: c.Cluster, Member: c.ID, Name: c.Name, Incarnation: c.Incarnation, Address: c.Address, Format: kv.ReadableFormat}
	return i.SignedBy(c.Key, c.Cluster, q.Nonce)
}

// DialLiveness opens a liveness connection to a node, and returns a function that blocks until the connection
// ends.
func (c Caller) DialLiveness(t *testing.T, to *Group) (awaitEnd func() error) {
	t.Helper()
	conn, err := c.port.Connect(t.Context(), peer.StreamLiveness, to.dir.Identity().Member)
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
