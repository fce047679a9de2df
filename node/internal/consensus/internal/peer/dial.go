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

// Connect takes a spare connection to the given member and turns it into a stream of the given
// kind. If ctx is done while Connect is waiting for a handshake, the handshake continues and the
// connection is saved for a later caller.
func (p *Port) Connect(ctx context.Context, kind byte, member string) (*Outbound, error) {
	c, err := p.awaitSpare(ctx, member)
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

// ConnectAt dials all of addrs concurrently and returns the first connection that the member
// accepts. Trying them in turn could take too long, since a stale address may silently drop
// packets.
func (p *Port) ConnectAt(ctx context.Context, kind byte, member string, addrs []string) (*Outbound, error) {
	connect := func(ctx context.Context, addr string) (*Outbound, error) {
		return p.connectTo(ctx, kind, member, addr)
	}
	c, err := firstSuccess(ctx, addrs, connect, func(late *Outbound) { late.Close() })
	if err != nil {
		return nil, fmt.Errorf("connect to member %s: %w", member, err)
	}
	return c, nil
}

// firstSuccess calls try for each address concurrently and returns the first successful result. Any
// later successes are passed to discard.
func firstSuccess[T any](
	ctx context.Context, addrs []string, try func(context.Context, string) (T, error), discard func(T),
) (first T, err error) {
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
			if err != nil {
				failed <- err
				return
			}
			select {
			case succeeded <- got:
			case <-ctx.Done():
				discard(got)
				failed <- context.Cause(ctx)
			}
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

// DescribeFailure summarises a connection failure for operators, listing the addresses tried and a
// single cause. An error reported by a node is preferred over a network error.
func DescribeFailure(addrs []string, err error) string {
	var joined interface{ Unwrap() []error }
	if errors.As(err, &joined) { // one error per address
		causes := joined.Unwrap()
		nodeErrIndex := slices.IndexFunc(causes, func(err error) bool { return !errors.As(err, new(net.Error)) })
		err = causes[max(nodeErrIndex, 0)]
	}

	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return fmt.Sprintf("%s: %v", strings.Join(addrs, " or "), err)
}

// dial connects to the named node at addr. If name is empty, any node certificate from the CA is
// accepted.
//
// The TCP and TLS handshakes can each take up to stepTimeout. The TCP handshake is also capped at
// Config.Timeout, since even a slow host completes it immediately.
func (p *Port) dial(ctx context.Context, name, addr string, stepTimeout time.Duration) (net.Conn, error) {
	connectTimeout := min(stepTimeout, p.Timeout)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(connectTimeout+stepTimeout, func() { cancel(context.DeadlineExceeded) })
	defer timer.Stop()

	c, err := certs.Dial(ctx, p.Certs.Client(certs.Node, name), p.TLS, func(ctx context.Context) (net.Conn, error) {
		defer timer.Reset(stepTimeout)
		ctx, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		return p.Network.Dial(ctx, addr)
	})

	if errors.Is(err, context.Canceled) {
		return nil, fmt.Errorf("connect to %s: %w", addr, cmp.Or(context.Cause(ctx), err))
	}
	p.logTLSMismatch(addr, err)
	return c, err
}

// connectTo dials addr and performs the handshake with the given member.
func (p *Port) connectTo(ctx context.Context, kind byte, member, addr string) (*Outbound, error) {
	conn, err := p.dial(ctx, p.Node.NameOf(member), addr, p.StallTimeout())
	if err != nil {
		return nil, err
	}

	reply, err := p.clientHandshake(ctx, conn, kind, member, addr)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("at %s: %w", addr, err)
	}

	c := &Outbound{Conn: conn, Reply: reply, raw: conn, port: p, member: member, kind: kind, readDone: make(chan error, 1)}
	if tlsConn, ok := conn.(*tls.Conn); ok {
		c.raw = tlsConn.NetConn()
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	c.remote = p.remoteFor(member)
	p.outbound[c] = false
	return c, nil
}

// clientHandshake performs the caller's side of the handshake on a new connection to the given
// member.
func (p *Port) clientHandshake(ctx context.Context, c net.Conn, kind byte, member, addr string) (reply HelloReply, err error) {
	identity := p.Node.Identity()
	hello := p.self
	hello.Cluster = identity.Cluster
	hello.Origin = identity.Origin().Cluster
	hello.Generation = identity.Generation
	hello.To = member
	hello.Nonce = newNonce()
	hello.Request = p.Incarnations.numbersToRequest(member)
	raw, err := json.Marshal(hello)
	if err != nil {
		return reply, err
	}

	if _, err := c.Write([]byte{kind}); err != nil {
		return reply, err
	}
	var chal challenge
	if err := exchange(ctx, c, p.StallTimeout(), json.RawMessage(raw), &chal); err != nil {
		return reply, err
	}

	creds, err := p.credentialsFor(chal, addr, kind, hello, raw)
	if err != nil {
		return reply, err
	}
	if err := exchange(ctx, c, p.StallTimeout(), creds, &reply); err != nil {
		return reply, err
	}

	switch {
	case reply.OlderCopy:
		err = fmt.Errorf("%w: %s", ErrOlderCopy, strings.TrimPrefix(reply.Error, ErrOlderCopy.Error()+": "))
		p.OnOlderCopy(err)
		return reply, err
	case reply.Error != "":
		return reply, errors.New(reply.Error)
	}
	if err := p.checkVersion(p.Node.NameOf(member), reply.Format); err != nil {
		return reply, err
	}

	// This fails if the acceptor is running from an older copy of its data directory.
	if err := p.Incarnations.record(member, p.Node.NameOf(member), reply.incarnationHistory, true); err != nil {
		// We don't tell the acceptor, so it will only find out if it knows of a member to connect
		// to.
		p.Log.Warn("rejected a member", zap.String("member", p.Node.NameOf(member)), zap.Error(err))
		return reply, err
	}

	p.recordLocation(member, Location{addr, reply.Incarnation, reply.TokenHash})
	p.learnIncarnations(member, reply.Others)
	reply.Others = nil // now owned by learnIncarnations
	return reply, nil
}

// Dial implements raft.StreamLayer. The address that raft passes in is actually a member ID; see
// package engine.
func (p *Port) Dial(id raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(p.raftCtx, p.Timeout)
	defer cancel()
	select {
	case <-p.raftOpen:
	case <-ctx.Done():
		return nil, errors.New("this node has not started Raft yet")
	}

	c, err := p.Connect(ctx, StreamRaft, string(id))
	if err != nil {
		return nil, err
	}
	if p.raftCtx.Err() != nil { // we may have raced with CloseRaft
		c.Close()
		return nil, net.ErrClosed
	}

	p.OnRaftDial(string(id), c.Reply)
	return raftConn{c}, nil
}

// CloseRaft closes raft's outbound connections and prevents new ones. Without it, raft's shutdown
// could block waiting for a follower with a stalled disk.
func (p *Port) CloseRaft() {
	p.cancelRaft()
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.outbound {
		if c.kind == StreamRaft {
			c.raw.Close()
		}
	}
}
