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

// A DiscoveryRequest asks a node to identify itself. It does not require the cluster key, because a
// new node does not have one yet.
type DiscoveryRequest struct {
	Member string `json:"member,omitempty"` // caller's member ID, used for DiscoveryResponse.TokenHash
	Name   string `json:"name,omitempty"`   // caller's name, used for DiscoveryResponse.FutureNames
	// Join is the caller's address as it should appear in the Raft configuration. It is set if the
	// caller wants to join or to announce new addresses.
	Join  string `json:"join,omitempty"`
	Nonce string `json:"nonce,omitempty"` // makes DiscoveryResponse.Proof unique
}

// DiscoveryResponse is the response to a DiscoveryRequest.
type DiscoveryResponse struct {
	Cluster     string            `json:"cluster,omitempty"` // empty while the log is empty
	Member      string            `json:"member"`
	Name        string            `json:"name"`
	Address     string            `json:"address"` // as it should appear in the Raft configuration
	Incarnation string            `json:"incarnation"`
	Names       []string          `json:"names"`             // member names from the node's settings
	Refused     string            `json:"refused,omitempty"` // human-readable reason for not admitting the caller
	IsLeader    bool              `json:"leads,omitempty"`
	LeaderAddr  string            `json:"leader,omitempty"`     // leader's Raft address, if it is another node
	Format      uint64            `json:"format"`               // newest state format that the node can read
	Proof       string            `json:"proof,omitempty"`      // see KnowsKey
	TokenHash   string            `json:"token_hash,omitempty"` // hash of the node's process token for the caller
	Members     map[string]string `json:"members,omitempty"`    // member names from the node's log, by ID
	Applied     uint64            `json:"applied,omitempty"`    // the node's last applied index

	// Origin and Generation describe the node's cluster; see datadir.Identity. Origin is only set if
	// the cluster has predecessors.
	Origin      string   `json:"origin,omitempty"`
	Generation  uint64   `json:"generation,omitempty"`
	Superseded  bool     `json:"superseded,omitempty"`   // the node is fenced
	LedAt       uint64   `json:"led_at,omitempty"`       // see membership.Neighbour
	MemberAddrs []string `json:"member_addrs,omitempty"` // Raft addresses of Members

	// FutureNames holds the names that extend the pattern of Names, and the caller's if the cluster has
	// removed it.
	FutureNames []string `json:"future_names,omitempty"`

	JoinOnly      bool `json:"join_only,omitempty"` // see membership.Directory
	InitRequested bool `json:"init,omitempty"`      // see membership.Directory

	nonce string // copied from the request
}

// SignedBy returns a copy of r with a proof that the sender knows the given cluster's key. nonce
// must come from the request.
func (r DiscoveryResponse) SignedBy(key, cluster, nonce string) DiscoveryResponse {
	if key != "" && nonce != "" {
		r.Proof = prove(key, discoveryProof, nonce, cluster, r.Member, r.Incarnation, r.Address)
	}
	return r
}

// KnowsKey reports whether a response returned by Port.Discover proves that its sender knows the
// given cluster's key.
func (r DiscoveryResponse) KnowsKey(key, cluster string) bool {
	return validProof(r.Proof, key, discoveryProof, r.nonce, cluster, r.Member, r.Incarnation, r.Address)
}

// Discover asks the node at addr to identify itself. With TLS, the name in the response must match
// the node's certificate.
//
// stepTimeout applies separately to the TCP handshake, the TLS handshake and the response. This
// tolerates a slow network without making us wait any longer for a hung node.
func (p *Port) Discover(
	ctx context.Context, addr string, req DiscoveryRequest, stepTimeout time.Duration,
) (resp DiscoveryResponse, err error) {
	req.Member = p.self.Member
	req.Nonce = newNonce()
	conn, err := p.dial(ctx, "", addr, stepTimeout)
	if err != nil {
		return resp, err
	}

	resp, err = DiscoverOver(ctx, conn, req, stepTimeout)
	resp.nonce = req.Nonce
	if err != nil {
		return resp, err
	}

	if tlsConn, ok := conn.(*tls.Conn); ok {
		state := tlsConn.ConnectionState()
		if _, certNames := certs.Identify(&state); !certNames.Contains(resp.Name) {
			return resp, fmt.Errorf("the node at %s claims to be %s, but its certificate is for node %s",
				addr, resp.Name, certNames)
		}
	}
	return resp, nil
}

// DiscoverEach calls Discover for all of addrs concurrently and passes each response to handle.
// Calls to handle are serialised.
func (p *Port) DiscoverEach(
	ctx context.Context, addrs []string, req DiscoveryRequest, stepTimeout time.Duration,
	handle func(addr string, resp DiscoveryResponse),
) {
	discover := func(addr string) (DiscoveryResponse, error) { return p.Discover(ctx, addr, req, stepTimeout) }
	callAll(addrs, discover, func(addr string, resp DiscoveryResponse, err error) {
		if err != nil {
			p.Log.Debug("no response", zap.String("addr", addr), zap.Error(err))
			return
		}
		handle(addr, resp)
	})
}

// serveDiscovery handles a single DiscoveryRequest.
func (p *Port) serveDiscovery(c net.Conn) error {
	var req DiscoveryRequest
	if err := ReadFrame(c, &req); err != nil {
		return err
	}
	resp := p.Node.Receive(req)
	resp.TokenHash = hashToken(p.processTokenFor(req.Member))
	return WriteFrame(c, resp)
}

// DiscoverOver sends a discovery request on a newly opened connection and waits up to timeout for
// the response. It closes conn before returning.
func DiscoverOver(
	ctx context.Context, conn net.Conn, req DiscoveryRequest, timeout time.Duration,
) (resp DiscoveryResponse, err error) {
	defer conn.Close()
	if _, err := conn.Write([]byte{StreamDiscovery}); err != nil {
		return resp, err
	}
	err = exchange(ctx, conn, timeout, req, &resp)
	return resp, err
}
