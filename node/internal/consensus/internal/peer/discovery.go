package peer

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"go.uber.org/zap"
)

// DiscoveryRequest asks a node which member it is. Nodes accept it from any program, because a new
// node has no key yet.
type DiscoveryRequest struct {
	Member string `json:"member,omitempty"` // the caller's member id, for DiscoveryResponse.TokenHash
	// Join is the caller's address for raft's configuration. It is set if the caller wants to
	// become a member, or to announce new addresses.
	Join  string `json:"join,omitempty"`
	Nonce string `json:"nonce,omitempty"` // makes DiscoveryResponse.Proof unique
}

// DiscoveryResponse is the response to a DiscoveryRequest.
type DiscoveryResponse struct {
	Cluster     string            `json:"cluster,omitempty"` // empty while the log is empty
	Member      string            `json:"member"`
	Name        string            `json:"name"`
	Address     string            `json:"address"` // the node's address for raft's configuration
	Incarnation string            `json:"incarnation"`
	Names       []string          `json:"names"`             // the members that the node's settings list
	Refused     string            `json:"refused,omitempty"` // why the node does not admit the caller, for operators
	Leads       bool              `json:"leads,omitempty"`
	LeaderAddr  string            `json:"leader,omitempty"`     // for a request with Join: the Raft address of another node that leads
	Format      uint64            `json:"format"`               // the newest format of the state that the node reads
	Proof       string            `json:"proof,omitempty"`      // see Knows
	TokenHash   string            `json:"token_hash,omitempty"` // of the node's process token for the caller
	Members     map[string]string `json:"members,omitempty"`    // the names of the members in the node's log, by id
	Applied     uint64            `json:"applied,omitempty"`    // the last log index that the node has applied

	nonce string // of the request
}

// SignedBy returns the response with a proof that its sender knows the key of a cluster. nonce
// is that of the request.
func (r DiscoveryResponse) SignedBy(key, cluster, nonce string) DiscoveryResponse {
	if key != "" && nonce != "" {
		r.Proof = prove(key, byDiscovery, nonce, cluster, r.Member, r.Incarnation, r.Address)
	}
	return r
}

// Knows reports whether the node that responded to Port.Discover has proven that it knows the key of a
// cluster.
func (r DiscoveryResponse) Knows(key, cluster string) bool {
	return proves(r.Proof, key, byDiscovery, r.nonce, cluster, r.Member, r.Incarnation, r.Address)
}

// Discover asks the node at an address which member it is. With TLS, the node's certificate must
// have the name in the response. TCP, TLS and the response may each take up to step, which allows for a
// slow network without a longer wait for a hung node.
func (p *Port) Discover(ctx context.Context, addr string, req DiscoveryRequest, step time.Duration) (resp DiscoveryResponse, err error) {
	req.Member = p.self.Member
	req.Nonce = newNonce()
	conn, err := p.dial(ctx, "", addr, step)
	if err != nil {
		return resp, err
	}
	resp, err = DiscoverOver(ctx, conn, req, step)
	resp.nonce = req.Nonce
	if encrypted, ok := conn.(*tls.Conn); ok && err == nil {
		state := encrypted.ConnectionState()
		if _, certified := certs.Identify(&state); !certified.Include(resp.Name) {
			err = fmt.Errorf("the node at %s claims to be %s, but its certificate is for node %s", addr, resp.Name, certified)
		}
	}
	return resp, err
}

// DiscoverEach asks the nodes at several addresses concurrently which members they are, and calls handle
// with each response. Calls of handle never overlap. step is that of Discover.
func (p *Port) DiscoverEach(ctx context.Context, addrs []string, req DiscoveryRequest, step time.Duration, handle func(addr string, resp DiscoveryResponse)) {
	ask := func(addr string) (DiscoveryResponse, error) { return p.Discover(ctx, addr, req, step) }
	callAll(addrs, ask, func(addr string, resp DiscoveryResponse, err error) {
		if err == nil {
			handle(addr, resp)
		} else {
			p.Log.Debug("no response", zap.String("addr", addr), zap.Error(err))
		}
	})
}

// serveDiscovery reads a DiscoveryRequest, and writes the response.
func (p *Port) serveDiscovery(c net.Conn) error {
	var req DiscoveryRequest
	if err := ReadFrame(c, &req); err != nil {
		return err
	}
	resp := p.Node.Receive(req)
	resp.TokenHash = hashToken(p.processTokenFor(req.Member))
	return WriteFrame(c, resp)
}

// DiscoverOver sends a discovery request over a new connection, waits at most limit for the response,
// and closes the connection.
func DiscoverOver(ctx context.Context, conn net.Conn, req DiscoveryRequest, limit time.Duration) (resp DiscoveryResponse, err error) {
	defer conn.Close()
	if _, err := conn.Write([]byte{StreamDiscovery}); err != nil {
		return resp, err
	}
	err = exchange(ctx, conn, limit, req, &resp)
	return resp, err
}
