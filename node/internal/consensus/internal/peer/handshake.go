package peer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/kv"
	"go.uber.org/zap"
)

// maxSlowHandshakes is how many unfinished handshakes from one address may take Port.StallTimeout for
// each step. Further ones get Config.Timeout, so a stranger cannot hold many connections for long.
// One limit for all addresses would let a stranger take the time that slow members need.
const maxSlowHandshakes = 32

// beginHandshake returns how long each step of a handshake from an address may take. The caller calls
// end when the handshake is over.
func (p *Port) beginHandshake(from netip.Addr) (step time.Duration, end func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.slowHandshakes[from] >= maxSlowHandshakes {
		return p.Timeout, func() {}
	}
	p.slowHandshakes[from]++
	return p.StallTimeout(), func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.slowHandshakes[from]--
		if p.slowHandshakes[from] == 0 {
			delete(p.slowHandshakes, from)
		}
	}
}

// handshake authenticates the caller of a connection, and returns the connection's kind. It also
// responds to a DiscoveryRequest.
func (p *Port) handshake(c *inbound) (kind byte, from caller, err error) {
	step, end := p.beginHandshake(connlimit.AddressOf(c.raw))
	defer end()
	// Setting a deadline fails only if the connection is closed, and then the next step fails too.
	beginStep := func() { _ = c.SetDeadline(time.Now().Add(step)) }
	beginStep()
	certified, err := p.encrypt(c)
	if err != nil {
		return 0, from, err
	}
	var first [1]byte
	if _, err := io.ReadFull(c, first[:]); err != nil {
		return 0, from, err
	}
	kind = first[0]
	if kind == certs.RecordType {
		return 0, from, errTLSOff
	}
	if Stranger.Check(string(kind)) == nil {
		return StreamDiscovery, from, p.serveDiscovery(c)
	}
	raw, err := readFrame(c)
	if err == nil {
		err = json.Unmarshal(raw, &from.hello)
	}
	if err != nil {
		return 0, from, err
	}

	hello := from.hello
	challenged, refusal := p.challenge(kind, hello, raw)
	if certified != nil && !certified.Include(hello.From) {
		refusal = fmt.Errorf("the caller's certificate is for node %s, but the caller claims to be %s", certified, hello.From)
		p.Log.Warn("connection rejected", zap.Stringer("remote", c.RemoteAddr()), zap.Error(refusal))
		challenged = challenge{Error: refusal.Error()}
	}
	beginStep()
	if err := WriteFrame(c, challenged); err != nil || refusal != nil {
		return 0, from, errors.Join(refusal, err)
	}

	var creds credentials
	if err := ReadFrame(c, &creds); err != nil {
		return 0, from, err
	}
	if !challenged.NeedsKey { // a removed member could otherwise send hints, or a malformed lineage
		creds.Lineage = nil
	}
	key, refusal := p.authenticate(challenged, creds, kind, hello, raw)
	if refusal == nil && kind == streamRPC && p.Node.Identity().Joined {
		refusal = p.awaitRaft(kind) // without its log, this node would have to ask the others about the caller
	}
	if refusal == nil {
		from.sender, refusal = p.identify(hello, key, creds)
	}
	if refusal == nil {
		refusal = p.mayOpen(kind, from.sender)
	}
	reply := HelloReply{
		Incarnation:        p.self.Incarnation,
		Format:             kv.ReadableFormat,
		Memory:             p.Memory,
		incarnationHistory: p.self.incarnationHistory,
		Older:              errors.Is(refusal, ErrOlderCopy),
		TokenHash:          hashToken(p.processTokenFor(hello.Member)),
	}
	if refusal != nil {
		reply.Error = refusal.Error()
	} else {
		reply.incarnationHistory = p.Incarnations.history(hello.Request...)
	}
	if refusal == nil && from.sender == Member {
		reply.Others = p.incarnationsFor(hello.Member)
	}
	beginStep()
	return kind, from, errors.Join(refusal, WriteFrame(c, reply))
}

// membership returns the parts of a hello that package membership checks.
func (h Hello) membership() membership.Hello {
	return membership.Hello{From: membership.Self{Cluster: h.Cluster, ID: h.Member, Name: h.From}, To: h.To}
}

// identify returns whether a caller that knows the key is a member. It returns an error if the caller
// only poses as one.
func (p *Port) identify(h Hello, key string, creds credentials) (Sender, error) {
	if !p.Node.IsMember(h.membership().From, key) {
		return Removed, nil
	}
	if err := p.Node.Admit(h.membership(), creds.Lineage); err != nil {
		return Stranger, err
	}
	if creds.Lineage != nil {
		p.Incarnations.noteHints(creds.Others)
		p.wg.Go(func() { p.warnIfUnsaved(p.Incarnations.save(noMember)) }) // a slow disk must not delay the handshake
	}
	if h.Member == p.self.Member {
		return Stranger, fmt.Errorf("%s and the caller are both member %s; one data directory is a copy of the other", p.self.From, h.Member)
	}
	isProven, err := p.verifyCaller(h, hashToken(creds.ProcessToken))
	if err != nil {
		return Stranger, err
	}
	h.Requested = creds.Requested
	return Member, p.Incarnations.noteIncarnation(h.Member, h.From, h.incarnationHistory, isProven)
}

// mayOpen returns an error unless the sender may open a stream of this kind, and this node can
// serve it.
func (p *Port) mayOpen(kind byte, sender Sender) error {
	if err := sender.Check(string(kind)); err != nil {
		return err
	}
	return p.awaitRaft(kind)
}

// awaitRaft returns nil once raft runs far enough for a stream of this kind, or an error after
// Config.Timeout. A caller that was refused immediately would begin one handshake after the other, for as
// long as this node loads its log. On a new node, raft starts only when a member connects.
func (p *Port) awaitRaft(kind byte) error {
	ready := p.RaftStarted
	switch kind {
	case StreamLiveness:
		return nil
	case StreamRaft:
		ready = p.isRaftOpen
	}
	select {
	case <-ready:
		return nil
	case <-p.ctx.Done():
		return net.ErrClosed
	case <-time.After(p.Timeout):
		return fmt.Errorf("node %s has not started Raft yet", p.self.From)
	}
}

// verifyCaller checks that the caller's process is the one that responds at the member's address.
// Otherwise, a copy of a data directory that runs elsewhere, or a removed member, could act as the
// member. tokenHash is the hash of the caller's process token. If this node knows no address of the
// member, isProven is false.
func (p *Port) verifyCaller(h Hello, tokenHash string) (isProven bool, err error) {
	if last := p.LastLocation(h.Member); last.Incarnation == h.Incarnation && last.TokenHash == tokenHash {
		return true, nil
	}
	addrs := p.Node.AddressesOf(h.Member)
	if len(addrs) == 0 {
		return false, nil
	}
	verifyAt := func(ctx context.Context, addr string) (string, error) {
		resp, err := p.Discover(ctx, addr, DiscoveryRequest{}, p.StallTimeout())
		switch {
		case err != nil:
			err = fmt.Errorf("%s is not responding at its address %s: %w", h.From, addr, err)
		case !resp.Knows(p.Node.Identity().KeyOf(h.Cluster), h.Cluster):
			err = fmt.Errorf("%s has the address %s, but a different node is answering there: %w", h.From, addr, ErrNoKey)
		case resp.Member != h.Member:
			err = fmt.Errorf("%s has the address %s, but member %s is answering there instead of member %s", h.From, addr, resp.Member, h.Member)
		case resp.Incarnation != h.Incarnation || resp.TokenHash != tokenHash:
			err = fmt.Errorf("%s is running at %s, so the caller must be another process using a copy of its data directory", h.From, addr)
		}
		return addr, err
	}
	addr, err := firstOf(p.ctx, addrs, verifyAt, func(string) {})
	if err != nil {
		return false, err
	}
	p.noteLocation(h.Member, Location{addr, h.Incarnation, tokenHash})
	return true, nil
}
