package peer

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"github.com/dengine/dengine/internal/certs"
	"go.uber.org/zap"
)

// Inquiry asks a node which member it is. Nodes accept it from any program, because a new node has
// no key yet.
type Inquiry struct {
	Member string `json:"member,omitempty"` // the caller's member id, for Introduction.TokenHash
	// Join is the caller's address for raft's configuration. It is set if the caller wants to
	// become a member, or to announce new addresses.
	Join  string `json:"join,omitempty"`
	Nonce string `json:"nonce,omitempty"` // makes Introduction.Proof unique
}

// Introduction is the response to an Inquiry.
type Introduction struct {
	Cluster   string            `json:"cluster,omitempty"` // empty while the log is empty
	Member    string            `json:"member"`
	Name      string            `json:"name"`
	Address   string            `json:"address"` // the node's address for raft's configuration
	Run       string            `json:"run"`
	Names     []string          `json:"names"`             // the members that the node's settings list
	Refused   string            `json:"refused,omitempty"` // why the node does not admit the caller, for operators
	Leads     bool              `json:"leads,omitempty"`
	Format    uint64            `json:"format"`               // the newest format of the state that the node reads
	Proof     string            `json:"proof,omitempty"`      // see Knows
	TokenHash string            `json:"token_hash,omitempty"` // of the node's process token for the caller
	Members   map[string]string `json:"members,omitempty"`    // the names of the members in the node's log, by id
	Applied   uint64            `json:"applied,omitempty"`    // the last log index that the node has applied

	nonce string // of the inquiry
}

// SignedBy returns the introduction with a proof that its sender knows the key of a cluster. nonce
// is that of the inquiry.
func (i Introduction) SignedBy(key, cluster, nonce string) Introduction {
	if key != "" && nonce != "" {
		i.Proof = prove(key, byIntroduction, nonce, cluster, i.Member, i.Run, i.Address)
	}
	return i
}

// Knows reports whether the node that responded to Port.Inquire has proven that it knows the key of a
// cluster.
func (i Introduction) Knows(key, cluster string) bool {
	return proves(i.Proof, key, byIntroduction, i.nonce, cluster, i.Member, i.Run, i.Address)
}

// Inquire asks the node at an address which member it is. With TLS, the node's certificate must
// have the name in the response. TCP, TLS and the response may each take step, so a slow network
// needs no longer limit than a node that hangs.
func (p *Port) Inquire(ctx context.Context, addr string, inquiry Inquiry, step time.Duration) (intro Introduction, err error) {
	inquiry.Member = p.self.Member
	inquiry.Nonce = newNonce()
	conn, err := p.dial(ctx, "", addr, step)
	if err != nil {
		return intro, err
	}
	intro, err = InquireOver(ctx, conn, inquiry, step)
	intro.nonce = inquiry.Nonce
	if encrypted, ok := conn.(*tls.Conn); ok && err == nil {
		state := encrypted.ConnectionState()
		if _, certified := certs.Identify(&state); !certified.Include(intro.Name) {
			err = fmt.Errorf("the node at %s claims to be %s, but its certificate is for node %s", addr, intro.Name, certified)
		}
	}
	return intro, err
}

// InquireEach asks the nodes at several addresses at once which members they are, and calls handle
// with each response. Calls of handle never overlap. step is that of Inquire.
func (p *Port) InquireEach(ctx context.Context, addrs []string, inquiry Inquiry, step time.Duration, handle func(addr string, intro Introduction)) {
	ask := func(addr string) (Introduction, error) { return p.Inquire(ctx, addr, inquiry, step) }
	callAll(addrs, ask, func(addr string, intro Introduction, err error) {
		if err == nil {
			handle(addr, intro)
		} else {
			p.Log.Debug("no answer", zap.String("addr", addr), zap.Error(err))
		}
	})
}

// serveInquiry reads an Inquiry, and writes the response.
func (p *Port) serveInquiry(c net.Conn) error {
	var inquiry Inquiry
	if err := ReadFrame(c, &inquiry); err != nil {
		return err
	}
	intro := p.Node.Receive(inquiry)
	intro.TokenHash = hashToken(p.processTokenFor(inquiry.Member))
	return WriteFrame(c, intro)
}

// InquireOver sends an inquiry over a new connection, waits at most limit for the response, and
// closes the connection.
func InquireOver(ctx context.Context, conn net.Conn, inquiry Inquiry, limit time.Duration) (intro Introduction, err error) {
	defer conn.Close()
	if _, err := conn.Write([]byte{StreamInquiry}); err != nil {
		return intro, err
	}
	err = exchange(ctx, conn, limit, inquiry, &intro)
	return intro, err
}
