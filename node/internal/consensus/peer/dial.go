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

// Connect returns a connection of one kind to a member, at any of the addresses that this node
// knows for it. It uses a spare connection if there is one, but not for a watch: that connection
// must show that the member responds now.
func (p *Port) Connect(ctx context.Context, kind byte, to string) (*Outbound, error) {
	if kind != StreamWatch {
		if c := p.takeSpare(to); c != nil {
			if _, err := c.Write([]byte{kind}); err == nil {
				return c, nil
			}
			c.Close()
		}
	}
	return p.ConnectAt(ctx, kind, to, p.Node.AddressesOf(to))
}

// ConnectAt connects to a member at several addresses at once, and returns the first connection
// that the member accepts. An address that is no longer in use may drop packets, so trying one
// address after the other could take too long.
func (p *Port) ConnectAt(ctx context.Context, kind byte, to string, addrs []string) (*Outbound, error) {
	connect := func(ctx context.Context, addr string) (*Outbound, error) {
		return p.connectTo(ctx, kind, to, addr)
	}
	c, err := firstOf(ctx, addrs, connect, func(late *Outbound) { late.Close() })
	if err != nil {
		return nil, fmt.Errorf("connect to member %s: %w", to, err)
	}
	return c, nil
}

// firstOf calls try for all addresses at once, and returns the first success. It passes later
// successes to drop.
func firstOf[T any](ctx context.Context, addrs []string, try func(context.Context, string) (T, error), drop func(T)) (first T, err error) {
	if len(addrs) == 0 {
		return first, errors.New("this node knows no address of the member")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	succeeded := make(chan T)
	failed := make(chan error, len(addrs))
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
	var errs []error
	for range addrs {
		select {
		case first = <-succeeded:
			return first, nil
		case err := <-failed:
			errs = append(errs, err)
		}
	}
	return first, errors.Join(errs...)
}

// DescribeFailure returns a short text for operators: the addresses at which a node could not be
// reached, and one cause. The cause that a node gave takes precedence over those of addresses at
// which no node responds.
func DescribeFailure(addrs []string, err error) string {
	var several interface{ Unwrap() []error }
	if errors.As(err, &several) { // err has one error for each address
		causes := several.Unwrap()
		given := slices.IndexFunc(causes, func(err error) bool { return !errors.As(err, new(net.Error)) })
		err = causes[max(given, 0)]
	}
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return fmt.Sprintf("%s: %v", strings.Join(addrs, " or "), err)
}

// Relay returns the address to which connections to addr go. Tests replace it to put relays between
// nodes.
var Relay = func(_ *Port, addr string) string { return addr }

// dial connects to the node with this name at an address. If the name is "", any node of the CA can
// respond.
func (p *Port) dial(ctx context.Context, name, addr string) (net.Conn, error) {
	return certs.Dial(ctx, p.Certs.Client(certs.Node, name), p.TLS, func(ctx context.Context) (net.Conn, error) {
		return healthcheck.Dial(ctx, Relay(p, addr))
	})
}

// encrypt makes the TLS handshake of an accepted connection. It returns the names of the nodes in
// the caller's certificate, or nil if the connection is plain. No other program may use this port.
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
func (p *Port) connectTo(ctx context.Context, kind byte, to, addr string) (*Outbound, error) {
	conn, err := p.dial(ctx, p.Node.NameOf(to), addr)
	if err != nil {
		return nil, err
	}
	reply, err := p.greet(ctx, conn, kind, to, addr)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("at %s: %w", addr, err)
	}
	c := &Outbound{Conn: conn, Reply: reply, raw: conn, port: p, member: to, woken: make(chan error, 1)}
	if encrypted, ok := conn.(*tls.Conn); ok {
		c.raw = encrypted.NetConn()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dialled[c] = false
	return c, nil
}

// greet makes the handshake with the member to over a new connection to its address.
func (p *Port) greet(ctx context.Context, c net.Conn, kind byte, to, addr string) (reply HelloReply, err error) {
	hello := p.self
	hello.Cluster = p.Node.Identity().Cluster
	hello.To = to
	hello.Nonce = newNonce()
	raw, err := json.Marshal(hello)
	if err == nil {
		_, err = c.Write([]byte{kind})
	}
	var challenged challenge
	if err == nil {
		err = exchange(ctx, c, json.RawMessage(raw), &challenged)
	}
	if err != nil {
		return reply, err
	}
	creds, err := p.credentialsFor(challenged, addr, kind, hello, raw)
	if err == nil {
		err = exchange(ctx, c, creds, &reply)
	}
	switch {
	case err != nil:
		return reply, err
	case reply.Older:
		err = fmt.Errorf("%w: %s", ErrOlderCopy, strings.TrimPrefix(reply.Error, ErrOlderCopy.Error()+": "))
		p.OnOlderCopy(err)
		return reply, err
	case reply.Error != "":
		return reply, errors.New(reply.Error)
	}
	// This fails if the acceptor runs on an older copy of its data directory.
	if err := p.Starts.noteStart(to, p.Node.NameOf(to), reply.startHistory, true); err != nil {
		return reply, err
	}
	p.locations.Store(to, Location{addr, reply.Run, reply.Seal})
	return reply, nil
}

// Dial connects raft to a member. It implements raft.StreamLayer, but raft passes the member's id
// as the address (see package engine).
func (p *Port) Dial(id raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if !p.RaftOpen.Load() {
		return nil, errors.New("this node does not take part in Raft yet")
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	c, err := p.Connect(ctx, StreamRaft, string(id))
	if err != nil {
		return nil, err
	}
	p.OnRaftDial(string(id), c.Reply)
	return c, nil
}
