package peer

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/certs"
	"github.com/hashicorp/raft"
)

// Connect returns a connection of one kind to a member, at any of the addresses that this node knows for it. It uses a spare
// connection if there is one, but not for a watch: that connection must show that the member responds now.
func (p *Port) Connect(ctx context.Context, kind byte, to string) (net.Conn, HelloReply, error) {
	if kind != StreamWatch {
		if c := p.takeSpare(to); c != nil {
			if _, err := c.Write([]byte{kind}); err == nil {
				return c, c.reply, nil
			}
			c.Close()
		}
	}
	return p.ConnectAt(ctx, kind, to, p.Node.AddressesOf(to))
}

// ConnectAt opens a new connection to a member at one of these addresses.
func (p *Port) ConnectAt(ctx context.Context, kind byte, to string, addrs []string) (net.Conn, HelloReply, error) {
	c, err := p.connect(ctx, kind, to, addrs)
	if err != nil {
		return nil, HelloReply{}, err
	}
	return c, c.reply, nil
}

// connect connects to a member at several addresses at once, and returns the first connection that the member accepts. An
// address that is no longer in use may drop packets, so trying one address after the other could take too long.
func (p *Port) connect(ctx context.Context, kind byte, to string, addrs []string) (*outbound, error) {
	c, err := firstOf(ctx, addrs, func(ctx context.Context, addr string) (*outbound, error) {
		conn, reply, err := p.connectTo(ctx, kind, to, addr)
		if err != nil {
			return nil, err
		}
		return p.track(conn, to, reply), nil
	}, func(c *outbound) { c.Close() })
	if err != nil {
		return nil, fmt.Errorf("connect to member %s: %w", to, err)
	}
	return c, nil
}

var errNoAddress = errors.New("this node knows no address of the member")

// firstOf calls try for all addresses at once, and returns the first success. It passes later successes to drop.
func firstOf[T any](ctx context.Context, addrs []string, try func(context.Context, string) (T, error), drop func(T)) (first T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	succeeded, failed := make(chan T), make(chan error, len(addrs))
	for _, addr := range addrs {
		go func() {
			got, err := try(ctx, addr)
			if err == nil {
				select {
				case succeeded <- got:
					return
				case <-ctx.Done():
					drop(got)
					err = context.Cause(ctx)
				}
			}
			failed <- err
		}()
	}
	errs := make([]error, 0, len(addrs))
	for range addrs {
		select {
		case first = <-succeeded:
			return first, nil
		case err := <-failed:
			errs = append(errs, err)
		}
	}
	if len(errs) == 0 {
		return first, errNoAddress
	}
	return first, errors.Join(errs...)
}

// DescribeFailure returns a short text for operators: the addresses at which a node could not be reached, and one
// cause. The cause that a node gave takes precedence over those of addresses at which no node answers.
func DescribeFailure(addrs []string, err error) string {
	var several interface{ Unwrap() []error }
	if errors.As(err, &several) { // err has one error for each address
		causes := several.Unwrap()
		given := slices.IndexFunc(causes, func(err error) bool { return !errors.As(err, new(net.Error)) })
		err = causes[max(given, 0)]
	}
	for cause := err; cause != nil; cause = errors.Unwrap(cause) {
		err = cause
	}
	return fmt.Sprintf("%s: %v", strings.Join(addrs, " or "), err)
}

// Relay returns the address to which connections to addr go. Tests replace it to put relays between nodes.
var Relay = func(_ *Port, addr string) string { return addr }

// dial connects to the node with this name at an address. If the name is "", any node of the CA can answer.
func (p *Port) dial(ctx context.Context, name, addr string) (net.Conn, error) {
	return certs.Dial(ctx, p.Certs.Client(certs.Node, name), p.TLS, func(ctx context.Context) (net.Conn, error) {
		return healthcheck.Dial(ctx, Relay(p, addr))
	})
}

// encrypt makes the TLS handshake of an accepted connection. It returns the names of the nodes in the caller's certificate, or nil if
// the connection is plain. No other program may use this port.
func (p *Port) encrypt(c *inbound) (caller certs.Names, err error) {
	if c.Conn, err = certs.Accept(c.raw, p.Certs.Server(), p.TLS); err != nil {
		return nil, err
	}
	t, ok := c.Conn.(*tls.Conn)
	if !ok {
		return nil, nil
	}
	state := t.ConnectionState()
	kind, caller := certs.Identify(&state)
	if kind != certs.Node {
		return nil, errors.New("the caller has no certificate of a node")
	}
	return caller, nil
}

// connectTo opens a connection to an address, and makes the handshake with the member to.
func (p *Port) connectTo(ctx context.Context, kind byte, to, addr string) (net.Conn, HelloReply, error) {
	c, err := p.dial(ctx, p.Node.NameOf(to), addr)
	if err != nil {
		return nil, HelloReply{}, err
	}
	v, err := p.greet(ctx, c, kind, to, addr)
	if err != nil {
		c.Close()
		return nil, HelloReply{}, fmt.Errorf("at %s: %w", addr, err)
	}
	return c, v, nil
}

// greet makes the handshake with the member to over a new connection to its address.
func (p *Port) greet(ctx context.Context, c net.Conn, kind byte, to, addr string) (v HelloReply, err error) {
	h := p.self
	h.Cluster, h.To, h.Nonce = p.Node.Identity().Cluster, to, newNonce()
	raw, err := json.Marshal(h)
	if err == nil {
		_, err = c.Write([]byte{kind})
	}
	var asked challenge
	if err == nil {
		err = exchange(ctx, c, json.RawMessage(raw), &asked)
	}
	if err != nil {
		return v, err
	}
	answer, err := p.answer(asked, addr, kind, h, raw)
	if err == nil {
		err = exchange(ctx, c, answer, &v)
	}
	switch {
	case err != nil:
		return v, err
	case v.Older:
		err = fmt.Errorf("%w: %s", ErrOlderCopy, strings.TrimPrefix(v.Error, ErrOlderCopy.Error()+": "))
		p.Outdated(err)
		return v, err
	case v.Error != "":
		return v, errors.New(v.Error)
	}
	if err := p.Starts.noteStart(to, p.Node.NameOf(to), v.startHistory, true); err != nil { // an older copy answers
		return v, err
	}
	p.locations.Store(to, Location{addr, v.Run, v.Seal})
	return v, nil
}

// Dial connects raft to a member. It implements raft.StreamLayer, but raft passes the member's id as the address (see
// package node). Answered is called before raft sends anything, so that the peer's promises are known in time.
func (p *Port) Dial(id raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if !p.RaftOpen.Load() {
		return nil, errors.New("this node does not take part in Raft yet")
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	c, v, err := p.Connect(ctx, StreamRaft, string(id))
	if err != nil {
		return nil, err
	}
	p.Answered(string(id), v)
	return c, nil
}
