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

// Every connection between members starts with a handshake in which both sides prove that they know
// the cluster key:
//
//  1. The caller sends a Hello.
//  2. The acceptor responds with a challenge.
//  3. The caller sends its credentials.
//  4. The acceptor responds with a HelloReply.
//
// Each proof is an HMAC (RFC 2104) over the hello and both nonces, so it cannot be replayed on
// another connection. Nor can the proof in a DiscoveryResponse, which anyone can obtain, be used in
// a handshake.
//
// A node with an empty data directory has no key. The members connect to the address at which it
// was admitted, and the first to do so sends it the key. The node only accepts the key if one of
// its configured peers has the same one. A member that has authenticated before already has the
// key, so we never send it to a process that asks under that member's identity.
//
// Without TLS, an attacker who eavesdrops on that first connection learns the key.

// challenge is the acceptor's response to a Hello.
type challenge struct {
	Nonce string `json:"nonce,omitempty"`
	// Proof shows that the acceptor knows the key for Hello.Cluster. If Successor is set, it is
	// computed with the origin cluster's key instead.
	Proof string `json:"proof,omitempty"`
	// NeedsKey asks the caller for the key. It is set if the acceptor has not joined a cluster yet.
	NeedsKey bool `json:"needs_key,omitempty"`
	// Request is like Hello.Request but refers to the caller's incarnations.
	Request []uint64 `json:"request,omitempty"`
	// Successor is set if the acceptor knows that the caller's cluster has been superseded.
	Successor *Succession `json:"successor,omitempty"`
	Error     string      `json:"error,omitempty"` // set if the acceptor is aborting the handshake
}

// A Succession records that a cluster has been superseded by a recovered or restored one.
type Succession struct {
	Cluster string `json:"cluster"` // the successor's cluster ID
	// Index and Term identify the last log entry that the successor inherited from the old cluster.
	// They are zero if the successor merely shares an origin with the old cluster rather than
	// descending from it.
	Index uint64 `json:"index,omitempty"`
	Term  uint64 `json:"term,omitempty"`
	// Member is the ID of the old member at whose address the successor was found. It is empty if
	// the sender is itself part of the successor.
	Member string `json:"member,omitempty"`
}

// proofKind returns a proof kind that binds the proof to the contents of s.
func (s *Succession) proofKind() string {
	return fmt.Sprint(successorProof, " ", s.Cluster, " ", s.Index, " ", s.Term, " ", s.Member)
}

// credentials are the caller's response to a challenge.
type credentials struct {
	Proof        string `json:"proof"`
	ProcessToken string `json:"process_token,omitempty"` // see processTokenFor
	// Requested contains the incarnation IDs that the challenge asked for. It supplements the
	// history in the hello.
	Requested map[uint64]string `json:"requested,omitempty"`
	// Lineage contains the keys of the cluster and its predecessors, newest first. It is only sent
	// if the challenge asked for the key.
	Lineage []datadir.Predecessor `json:"lineage,omitempty"`
	// Others is like HelloReply.Others and is sent along with Lineage; see
	// Incarnations.recordHints.
	Others map[string]incarnationHistory `json:"others,omitempty"`
}

// Proof kinds identify the prover's role, so that a proof made in one role cannot be reused in
// another.
const (
	acceptorProof  = "acceptor"
	callerProof    = "caller"
	successorProof = "successor" // see Succession.proofKind
	discoveryProof = "discovery" // see DiscoveryResponse.KnowsKey
)

// ErrKeyNotProven is returned when a node claims to be a member but cannot prove that it knows the cluster
// key.
var ErrKeyNotProven = errors.New("the node did not prove that it knows the cluster key")

// prove computes a proof of the given kind over parts.
func prove(key, kind string, parts ...string) string {
	mac := hmac.New(sha256.New, []byte(key))
	for _, part := range append([]string{kind}, parts...) {
		mac.Write(binary.BigEndian.AppendUint32(nil, uint32(len(part))))
		mac.Write([]byte(part))
	}
	return hex.EncodeToString(mac.Sum(nil))
}

// validProof reports whether proof matches the given key, kind and parts. It always returns false
// for an empty key.
func validProof(proof, key, kind string, parts ...string) bool {
	return key != "" && hmac.Equal([]byte(proof), []byte(prove(key, kind, parts...)))
}

func newNonce() string { return rand.Text() }

// processTokenFor returns the secret that identifies this process to the given member. The cluster
// key is not enough for that, since removed members know it too. The member obtains the token's
// hash by contacting our address. Each member is given a different token, so it cannot impersonate
// us to the others.
func (p *Port) processTokenFor(member string) string { return prove(p.secret, callerProof, member) }

// hashToken returns the hash of a process token, which is safe to reveal to anyone.
func hashToken(token string) string { return prove(token, acceptorProof) }

// challenge builds the response to a hello. If it also returns an error, the connection must be
// closed after the response is sent. raw is the hello exactly as received.
func (p *Port) challenge(kind byte, h Hello, raw []byte) (challenge, error) {
	c := challenge{Nonce: newNonce()}
	identity := p.Node.Identity()
	key := identity.KeyFor(h.Cluster)

	_, rejection := membership.CheckHello(p.Node.Self(), h.membership())
	c.Successor = p.successorFor(h, identity)
	if c.Successor != nil && rejection == nil {
		rejection = fmt.Errorf("%w has superseded cluster %s: %s", membership.ErrOtherCluster, h.Cluster, c.Successor.Cluster)
	}
	if rejection != nil {
		c.Error = rejection.Error()
	}

	switch {
	case c.Successor != nil:
		c.Proof = prove(identity.Origin().Key, c.Successor.proofKind(), string(kind), string(raw), c.Nonce)
	case rejection != nil:
	case key == "":
		c.NeedsKey = true
	default:
		c.Proof = prove(key, acceptorProof, string(kind), string(raw), c.Nonce)
		c.Request = p.Incarnations.numbersToRequest(h.Member)
	}
	return c, rejection
}

// successorFor returns the successor of the caller's cluster, or nil if we don't know of one. Our
// own cluster is the successor if it has the same origin and a later generation. Members of a
// superseded cluster also pass the news on to each other.
func (p *Port) successorFor(h Hello, identity datadir.Identity) *Succession {
	if h.Cluster == identity.Cluster && p.Successor != nil {
		return p.Successor()
	}
	if h.Origin != identity.Origin().Cluster || h.Generation >= identity.Generation {
		return nil
	}
	if p.BeforeSuccession != nil && p.BeforeSuccession() != nil {
		return nil
	}

	s := &Succession{Cluster: identity.Cluster}
	for _, predecessor := range identity.Predecessors {
		if predecessor.Cluster == h.Cluster {
			s.Index = predecessor.Index
			s.Term = predecessor.Term
		}
	}
	return s
}

// credentialsFor builds the caller's response to a challenge. It returns an error if the handshake
// cannot succeed.
func (p *Port) credentialsFor(c challenge, addr string, kind byte, h Hello, raw []byte) (credentials, error) {
	identity := p.Node.Identity()
	key := identity.KeyFor(h.Cluster)
	transcript := []string{string(kind), string(raw), c.Nonce}
	creds := credentials{Proof: prove(key, callerProof, transcript...), ProcessToken: p.processTokenFor(h.To)}

	switch {
	case c.Successor != nil && validProof(c.Proof, identity.Origin().Key, c.Successor.proofKind(), transcript...):
		p.OnSuccessor(*c.Successor, h.To, addr)
		return creds, fmt.Errorf("%w has superseded this node's cluster %s: %s",
			membership.ErrOtherCluster, h.Cluster, c.Successor.Cluster)
	case c.Error != "":
		return creds, errors.New(c.Error)
	case c.NeedsKey && p.Incarnations.knows(h.To):
		return creds, fmt.Errorf("%w: member %s had the key before, but a different process is now answering at its address",
			ErrKeyNotProven, h.To)
	case c.NeedsKey:
		creds.Lineage = identity.Lineage()
		creds.Others = p.incarnationsFor(h.To)
		// Include our own history. The acceptor cannot verify the hello yet, so it will not store
		// the history from there.
		creds.Others[h.Member] = h.incarnationHistory
	case !validProof(c.Proof, key, acceptorProof, transcript...):
		return creds, ErrKeyNotProven
	}

	creds.Requested = p.Incarnations.history(c.Request...).Requested
	return creds, nil
}

// authenticate verifies that the caller knows the key for the cluster in its hello, and returns
// that key.
func (p *Port) authenticate(c challenge, creds credentials, kind byte, h Hello, raw []byte) (key string, err error) {
	key = p.Node.Identity().KeyFor(h.Cluster)
	if c.NeedsKey && len(creds.Lineage) > 0 && creds.Lineage[0].Cluster == h.Cluster {
		key = creds.Lineage[0].Key
	}
	if !validProof(creds.Proof, key, callerProof, string(kind), string(raw), c.Nonce) {
		return "", fmt.Errorf("%s claims to be member %s of cluster %s: %w", h.From, h.Member, h.Cluster, ErrKeyNotProven)
	}
	return key, nil
}
