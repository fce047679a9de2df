package peer

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"

	"github.com/dengine/dengine/internal/certs"
	"go.uber.org/zap"
)

// Inquiry asks a node which member it is. Nodes accept it from any program, because a new node has no key yet.
type Inquiry struct {
	From string `json:"from"` // the caller's name, for logs
	// Join is the caller's address for raft's configuration. It is set if the caller wants to become a member, or to
	// announce new addresses.
	Join  string `json:"join,omitempty"`
	Nonce string `json:"nonce,omitempty"` // makes Introduction.Proof unique
}

// Introduction is the response to an Inquiry.
type Introduction struct {
	Cluster string   `json:"cluster,omitempty"` // empty while the log is empty
	Member  string   `json:"member"`
	Name    string   `json:"name"`
	Address string   `json:"address"` // the node's address for raft's configuration
	Run     string   `json:"run"`
	Names   []string `json:"names"`             // the members that the node's settings list
	Refused string   `json:"refused,omitempty"` // why the node does not admit the caller, for operators
	Leads   bool     `json:"leads,omitempty"`
	Format  uint64   `json:"format"`          // the newest format of the state that the node reads
	Proof   string   `json:"proof,omitempty"` // see Knows

	nonce string // of the inquiry
}

// SignedBy returns the introduction with a proof that its sender knows the key of a cluster. nonce is that of the inquiry.
func (i Introduction) SignedBy(key, cluster, nonce string) Introduction {
	if key != "" && nonce != "" {
		i.Proof = prove(key, byIntroduction, nonce, cluster, i.Member, i.Run)
	}
	return i
}

// Knows reports whether the node that answered Port.Inquire has proven that it knows the key of a cluster.
func (i Introduction) Knows(key, cluster string) bool {
	return proves(i.Proof, key, byIntroduction, i.nonce, cluster, i.Member, i.Run)
}

// Inquire asks the node at an address which member it is. With TLS, the node's certificate must have the name in the response.
func (p *Port) Inquire(ctx context.Context, addr string, q Inquiry) (i Introduction, err error) {
	q.From, q.Nonce = p.self.From, newNonce()
	conn, err := p.dial(ctx, "", addr)
	if err != nil {
		return i, err
	}
	i, err = InquireOver(ctx, conn, q)
	i.nonce = q.Nonce
	if t, ok := conn.(*tls.Conn); ok && err == nil {
		state := t.ConnectionState()
		if _, certified := certs.Identify(&state); !certified.Include(i.Name) {
			err = fmt.Errorf("the node at %s claims to be %s, but its certificate is for node %s", addr, i.Name, certified)
		}
	}
	return i, err
}

// InquireAll asks the nodes at several addresses at once which members they are, and returns the responses by address.
func (p *Port) InquireAll(ctx context.Context, addrs []string, q Inquiry) map[string]Introduction {
	out := make(map[string]Introduction)
	ask := func(addr string) (Introduction, error) { return p.Inquire(ctx, addr, q) }
	forAll(addrs, ask, func(addr string, i Introduction, err error) {
		if err == nil {
			out[addr] = i
		} else {
			p.Log.Debug("no answer", zap.String("addr", addr), zap.Error(err))
		}
	})
	return out
}

// InquireOver sends an inquiry over a new connection, and closes the connection.
func InquireOver(ctx context.Context, conn net.Conn, q Inquiry) (i Introduction, err error) {
	defer conn.Close()
	if _, err := conn.Write([]byte{StreamInquiry}); err != nil {
		return i, err
	}
	return i, exchange(ctx, conn, q, &i)
}
