package peer

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// Every connection between two members begins with a handshake, in which both prove that they know
// the key of their cluster. The caller sends a Hello, the acceptor a challenge, the caller its
// credentials, and the acceptor a HelloReply. A proof is an HMAC (RFC 2104) over the hello and both
// nonces, so it is worthless on another connection. A DiscoveryResponse, which every node gives to any
// program, proves nothing either.
//
// A node with an empty data directory has no key. The members connect to it at the address with
// which it was admitted, and the first one sends the key. The node accepts the key only if a node
// in its own settings has the same key. A member that has authenticated itself before has the key,
// so a process that asks for it in the member's place gets none.
//
// Without TLS, an attacker who reads the traffic of such a first connection learns the key.

// challenge is the acceptor's response to a Hello.
type challenge struct {
	Nonce string `json:"nonce,omitempty"`
	// Proof shows that the acceptor knows the key of the cluster that the hello names. With a
	// Successor, it uses the key of that cluster's origin instead.
	Proof string `json:"proof,omitempty"`
	// NeedsKey asks for the key, because the acceptor's data directory belongs to no cluster yet.
	NeedsKey bool `json:"needs_key,omitempty"`
	// Request is as in Hello, but has numbers of the caller's incarnations.
	Request []uint64 `json:"request,omitempty"`
	// Successor is the cluster that succeeds the one that the hello names, if the acceptor knows one.
	Successor *Succession `json:"successor,omitempty"`
	Error     string      `json:"error,omitempty"` // why the acceptor aborts the handshake
}

// Succession says that a recovered or restored cluster has replaced another one.
type Succession struct {
	Cluster string `json:"cluster"` // the id of the successor
	// Index and Term are those of the last entry that the successor has of the old cluster's log. They
	// are 0 if the successor does not descend from the old cluster, but only shares its origin.
	Index uint64 `json:"index,omitempty"`
	Term  uint64 `json:"term,omitempty"`
	// Member is the id of the old member at whose address the successor was met. It is empty if the
	// sender belongs to the successor itself.
	Member string `json:"member,omitempty"`
}

// proofKind returns the kind of the proof for a succession.
func (s *Succession) proofKind() string {
	return fmt.Sprint(bySuccessor, " ", s.Cluster, " ", s.Index, " ", s.Term, " ", s.Member)
}

// credentials are the caller's response to a challenge.
type credentials struct {
	Proof        string `json:"proof"`
	ProcessToken string `json:"process_token,omitempty"` // see processTokenFor
	// Requested completes the history in the hello with the ids that the challenge asks for.
	Requested map[uint64]string `json:"requested,omitempty"`
	// Lineage has the keys of the cluster and of those that it succeeds, the latest first. The
	// caller sends it only if the challenge asks for the key.
	Lineage []datadir.Predecessor `json:"lineage,omitempty"`
	// Others comes with Lineage, and is as in HelloReply: see Incarnations.noteHints.
	Others map[string]incarnationHistory `json:"others,omitempty"`
}

// The kinds of proofs, by the node that makes them. A proof of one kind is not valid as another kind.
const (
	byAcceptor  = "acceptor"
	byCaller    = "caller"
	bySuccessor = "successor" // see Succession.proofKind
	byDiscovery = "discovery" // see DiscoveryResponse.Knows
)

// ErrNoKey means that a node has not proven that it belongs to the cluster whose member it claims
// to be.
var ErrNoKey = errors.New("the node did not prove that it knows the cluster key")

// prove returns a proof of this kind for parts of the handshake.
func prove(key, kind string, parts ...string) string {
	mac := hmac.New(sha256.New, []byte(key))
	for _, part := range append([]string{kind}, parts...) {
		mac.Write(binary.BigEndian.AppendUint32(nil, uint32(len(part))))
		mac.Write([]byte(part))
	}
	return hex.EncodeToString(mac.Sum(nil))
}

// proves reports whether proof was made with this key, for this kind and these parts. An empty key
// proves nothing.
func proves(proof, key, kind string, parts ...string) bool {
	return key != "" && hmac.Equal([]byte(proof), []byte(prove(key, kind, parts...)))
}

func newNonce() string { return rand.Text() }

// processTokenFor returns the secret by which a member recognises this process. The key does not show
// that, because removed members have it too. The member learns the token's hash at this node's
// address, and the token is worthless at other members.
func (p *Port) processTokenFor(member string) string { return prove(p.secret, byCaller, member) }

// hashToken returns a hash of a process token, which any program may know.
func hashToken(token string) string { return prove(token, byAcceptor) }

// challenge returns the response to a hello, and an error if the connection closes with it. raw is
// the hello as it was sent.
func (p *Port) challenge(kind byte, h Hello, raw []byte) (challenge, error) {
	c := challenge{Nonce: newNonce()}
	own := p.Node.Identity()
	key := own.KeyOf(h.Cluster)
	_, refusal := membership.Receive(p.Node.Self(), h.membership())
	c.Successor = p.successorOf(h, own)
	if c.Successor != nil && refusal == nil {
		refusal = fmt.Errorf("%w has superseded cluster %s: %s", membership.ErrOtherCluster, h.Cluster, c.Successor.Cluster)
	}
	if refusal != nil {
		c.Error = refusal.Error()
	}
	switch {
	case c.Successor != nil:
		c.Proof = prove(own.Origin().Key, c.Successor.proofKind(), string(kind), string(raw), c.Nonce)
	case refusal != nil:
	case key == "":
		c.NeedsKey = true
	default:
		c.Proof = prove(key, byAcceptor, string(kind), string(raw), c.Nonce)
		c.Request = p.Incarnations.request(h.Member)
	}
	return c, refusal
}

// successorOf returns the successor of the caller's cluster, or nil if this node knows of none. That
// is this node's own cluster if it is a later generation with the same origin. Members of a replaced
// cluster also tell each other.
func (p *Port) successorOf(h Hello, own datadir.Identity) *Succession {
	if h.Cluster == own.Cluster && p.Successor != nil {
		return p.Successor()
	}
	if h.Origin != own.Origin().Cluster || h.Generation >= own.Generation {
		return nil
	}
	s := &Succession{Cluster: own.Cluster}
	for _, before := range own.Predecessors {
		if before.Cluster == h.Cluster {
			s.Index = before.Index
			s.Term = before.Term
		}
	}
	return s
}

// credentialsFor returns the caller's credentials for a challenge, or an error if the handshake
// cannot succeed.
func (p *Port) credentialsFor(c challenge, addr string, kind byte, h Hello, raw []byte) (credentials, error) {
	own := p.Node.Identity()
	key := own.KeyOf(h.Cluster)
	transcript := []string{string(kind), string(raw), c.Nonce}
	creds := credentials{Proof: prove(key, byCaller, transcript...), ProcessToken: p.processTokenFor(h.To)}
	switch {
	case c.Successor != nil && proves(c.Proof, own.Origin().Key, c.Successor.proofKind(), transcript...):
		p.OnSuccessor(*c.Successor, h.To, addr)
		return creds, fmt.Errorf("%w has superseded this node's cluster %s: %s",
			membership.ErrOtherCluster, h.Cluster, c.Successor.Cluster)
	case c.Error != "":
		return creds, errors.New(c.Error)
	case c.NeedsKey && p.Incarnations.knows(h.To):
		return creds, fmt.Errorf("%w: member %s had the key before, but a different process is now answering at its address", ErrNoKey, h.To)
	case c.NeedsKey:
		creds.Lineage = own.Lineage()
		creds.Others = p.incarnationsFor(h.To)
		creds.Others[h.Member] = h.incarnationHistory // the acceptor cannot verify the hello yet, and stores nothing
	case !proves(c.Proof, key, byAcceptor, transcript...):
		return creds, ErrNoKey
	}
	creds.Requested = p.Incarnations.history(c.Request...).Requested
	return creds, nil
}

// authenticate returns the key of the cluster that the hello names, or an error unless the caller
// knows that key.
func (p *Port) authenticate(c challenge, creds credentials, kind byte, h Hello, raw []byte) (key string, err error) {
	key = p.Node.Identity().KeyOf(h.Cluster)
	if c.NeedsKey && len(creds.Lineage) > 0 && creds.Lineage[0].Cluster == h.Cluster {
		key = creds.Lineage[0].Key
	}
	if !proves(creds.Proof, key, byCaller, string(kind), string(raw), c.Nonce) {
		return "", fmt.Errorf("%s claims to be member %s of cluster %s: %w", h.From, h.Member, h.Cluster, ErrNoKey)
	}
	return key, nil
}
