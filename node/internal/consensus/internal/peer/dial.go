package peer

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Connect returns a spare connection to a member as a stream of one kind. If ctx is done while Connect
// waits for a handshake, the handshake continues, and its connection serves a later caller.
func (p *Port) Connect(ctx context.Context, kind byte, to string) (*Outbound, error) {
	c, err := p.awaitSpare(ctx, to)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	c.kind = kind
	p.mu.Unlock()
	if _, err := c.Write([]byte{kind}); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// ConnectAt opens a new connection to a member at several addresses concurrently, and returns the first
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

// firstOf calls try for all addresses concurrently, and returns the first success. It passes later
// successes to drop.
func firstOf[T any](ctx context.Context, addrs []string, try func(context.Context, string) (T, error), drop func(T)) (first T, err error) {
	if len(addrs) == 0 {
		return first, errors.New("no known address for the member")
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

// dial connects to the node with this name at an address. If the name is "", any node of the CA can
// respond. TCP and TLS may each take up to step. TCP takes at most Config.Timeout, because even a slow
// host responds to it immediately.
func (p *Port) dial(ctx context.Context, name, addr string, step time.Duration) (net.Conn, error) {
	connectTimeout := min(step, p.Timeout)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(connectTimeout+step, func() { cancel(context.DeadlineExceeded) })
	defer timer.Stop()
	c, err := certs.Dial(ctx, p.Certs.Client(certs.Node, name), p.TLS, func(ctx context.Context) (net.Conn, error) {
		defer timer.Reset(step)
		ctx, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		return p.Network.Dial(ctx, addr)
	})
	if errors.Is(err, context.Canceled) {
		return nil, fmt.Errorf("connect to %s: %w", addr, cmp.Or(context.Cause(ctx), err))
	}
	p.warnOfTLSMismatch(addr, err)
	return c, err
}

// connectTo opens a connection to an address, and performs the handshake with the member whose id is to.
func (p *Port) connectTo(ctx context.Context, kind byte, to, addr string) (*Outbound, error) {
	conn, err := p.dial(ctx, p.Node.NameOf(to), addr, p.StallTimeout())
	if err != nil {
		return nil, err
	}
	reply, err := p.greet(ctx, conn, kind, to, addr)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("at %s: %w", addr, err)
	}
	c := &Outbound{Conn: conn, Reply: reply, raw: conn, port: p, member: to, kind: kind, woken: make(chan error, 1)}
	if encrypted, ok := conn.(*tls.Conn); ok {
		c.raw = encrypted.NetConn()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	c.remote = p.remoteOf(to)
	p.dialled[c] = false
	return c, nil
}

// greet performs the handshake with the member whose id is to, over a new connection to its address.
func (p *Port) greet(ctx context.Context, c net.Conn, kind byte, to, addr string) (reply HelloReply, err error) {
	own := p.Node.Identity()
	hello := p.self
	hello.Cluster = own.Cluster
	hello.Origin = own.Origin().Cluster
	hello.Generation = own.Generation
	hello.To = to
	hello.Nonce = newNonce()
	hello.Request = p.Incarnations.request(to)
	raw, err := json.Marshal(hello)
	if err == nil {
		_, err = c.Write([]byte{kind})
	}
	var challenged challenge
	if err == nil {
		err = exchange(ctx, c, p.StallTimeout(), json.RawMessage(raw), &challenged)
	}
	if err != nil {
		return reply, err
	}
	creds, err := p.credentialsFor(challenged, addr, kind, hello, raw)
	if err == nil {
		err = exchange(ctx, c, p.StallTimeout(), creds, &reply)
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
	if err := p.Incarnations.noteIncarnation(to, p.Node.NameOf(to), reply.incarnationHistory, true); err != nil {
		// The acceptor is not told, and finds it out only if it knows a member to call.
		p.Log.Warn("rejected a member", zap.String("member", p.Node.NameOf(to)), zap.Error(err))
		return reply, err
	}
	p.noteLocation(to, Location{addr, reply.Incarnation, reply.TokenHash})
	p.learnIncarnations(to, reply.Others)
	reply.Others = nil // learnIncarnations owns the map
	return reply, nil
}

// Dial connects raft to a member. It implements raft.StreamLayer, but raft passes the member's id
// as the address (see package engine).
func (p *Port) Dial(id raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(p.raftCtx, p.Timeout)
	defer cancel()
	select {
	case <-p.isRaftOpen:
	case <-ctx.Done():
		return nil, errors.New("this node has not started Raft yet")
	}
	c, err := p.Connect(ctx, StreamRaft, string(id))
	if err != nil {
		return nil, err
	}
	if p.raftCtx.Err() != nil { // CloseRaft may have missed the connection
		c.Close()
		return nil, net.ErrClosed
	}
	p.OnRaftDial(string(id), c.Reply)
	return raftConn{c}, nil
}

// CloseRaft closes the connections that raft has opened, and opens no more. raft's shutdown would
// otherwise wait for the response of a follower whose disk is stalled.
func (p *Port) CloseRaft() {
	p.endRaft()
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.dialled {
		if c.kind == StreamRaft {
			c.raw.Close()
		}
	}
}
