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

// A handshake response contains either the incarnations known to the accepting node
// (incarnations.go) or, after a recovery, the fence (see package lineage). Information
// only flows to the caller, because only the caller knows that it has reached a member at that
// member's address. Before trusting the information, it asks the other nodes whether that member
// has been removed. A fence also identifies the member at whose address the successor was found,
// and the caller checks that member too. As a result, a member that missed a removal can only fence
// itself. A joining node also receives the incarnations along with the key, but treats them only as
// hints; see recordHints.
//
// A handshake includes only a directory's last 16 incarnations, so each side also asks for the ids
// of the other side's incarnations that it knows about, however old they are. That is not possible
// for a history received second-hand. If such a history does not reach back to what the caller
// already knew, the caller keeps both and later checks the member's directory against both.

// maxSlowHandshakes is the number of pending handshakes per address that are allowed
// Port.StallTimeout for each step. Any more are limited to Config.Timeout, so that an
// unauthenticated caller cannot tie up many connections for long. The limit is per address so that
// such a caller cannot use up the slots that slow members need.
const maxSlowHandshakes = 32

// beginHandshake returns the per-step timeout for a handshake from the given address. The caller
// must call done when the handshake finishes.
func (p *Port) beginHandshake(from netip.Addr) (stepTimeout time.Duration, done func()) {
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

// serverHandshake authenticates an inbound connection and returns its stream kind. Discovery
// requests are also answered here.
func (p *Port) serverHandshake(c *inbound) (kind byte, from caller, err error) {
	stepTimeout, done := p.beginHandshake(connlimit.RemoteIP(c.raw))
	defer done()
	// SetDeadline only fails on a closed connection, which the next step will report.
	resetDeadline := func() { _ = c.SetDeadline(time.Now().Add(stepTimeout)) }

	resetDeadline()
	certNames, err := p.acceptTLS(c)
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

	raw, err := readRawFrame(c)
	if err != nil {
		return 0, from, err
	}
	if err := json.Unmarshal(raw, &from.hello); err != nil {
		return 0, from, err
	}

	hello := from.hello
	chal, rejection := p.challenge(kind, hello, raw)
	if certNames != nil && !certNames.Contains(hello.From) {
		rejection = fmt.Errorf("the caller's certificate is for node %s, but the caller claims to be %s", certNames, hello.From)
		p.Log.Warn("connection rejected", zap.Stringer("remote", c.RemoteAddr()), zap.Error(rejection))
		chal = challenge{Error: rejection.Error()}
	}
	resetDeadline()
	if err := WriteFrame(c, chal); err != nil || rejection != nil {
		return 0, from, errors.Join(rejection, err)
	}

	var creds credentials
	if err := ReadFrame(c, &creds); err != nil {
		return 0, from, err
	}
	if !chal.NeedsKey {
		// We didn't ask for the key. Don't let a removed member feed us hints or a malformed
		// lineage.
		creds.Lineage = nil
	}
	key, rejection := p.authenticate(chal, creds, kind, hello, raw)
	if rejection == nil {
		from.sender, rejection = p.authorize(kind, hello, key, creds)
	}

	reply := HelloReply{
		Incarnation:        p.self.Incarnation,
		Format:             kv.ReadableFormat,
		Memory:             p.Memory,
		incarnationHistory: p.self.incarnationHistory,
		OlderCopy:          errors.Is(rejection, ErrOlderCopy),
		TokenHash:          hashToken(p.processTokenFor(hello.Member)),
	}
	if rejection != nil {
		reply.Error = rejection.Error()
	} else {
		reply.incarnationHistory = p.Incarnations.history(hello.Request...)
	}
	if rejection == nil && from.sender == Member {
		reply.Others = p.incarnationsFor(hello.Member)
	}

	resetDeadline()
	return kind, from, errors.Join(rejection, WriteFrame(c, reply))
}

// authorize identifies a caller that knows the cluster key, and checks that it may open a stream of the
// given kind.
func (p *Port) authorize(kind byte, h Hello, key string, creds credentials) (Sender, error) {
	if kind == streamRPC && p.Node.Identity().Joined {
		// Wait for the log to load, or we would have to ask the other nodes about the caller.
		if err := p.awaitRaft(kind); err != nil {
			return 0, err
		}
	}

	sender, err := p.identify(h, key, creds)
	if err != nil {
		return sender, err
	}
	return sender, p.checkStream(kind, sender)
}

// membership extracts the fields of h that package membership checks.
func (h Hello) membership() membership.Hello {
	return membership.Hello{From: membership.Self{Cluster: h.Cluster, ID: h.Member, Name: h.From}, To: h.To}
}

// identify determines whether a caller that knows the cluster key is a current member. It returns
// an error if the caller is impersonating one.
func (p *Port) identify(h Hello, key string, creds credentials) (Sender, error) {
	if !p.Node.IsMember(h.membership().From, key) {
		return Removed, nil
	}
	if err := p.Node.Admit(h.membership(), creds.Lineage); err != nil {
		return Stranger, err
	}
	if creds.Lineage != nil {
		p.Incarnations.recordHints(creds.Others)
		// Save in the background so that a slow disk does not delay the handshake.
		p.wg.Go(func() { p.logSaveError(p.Incarnations.save(noMember)) })
	}

	if h.Member == p.self.Member {
		return Stranger, fmt.Errorf("%s and the caller are both member %s; one data directory is a copy of the other",
			p.self.From, h.Member)
	}
	verified, err := p.verifyCaller(h, hashToken(creds.ProcessToken))
	if err != nil {
		return Stranger, err
	}

	h.Requested = creds.Requested
	return Member, p.Incarnations.record(h.Member, h.From, h.incarnationHistory, verified)
}

// checkStream checks that sender is allowed to open a stream of the given kind and that we are
// ready to serve it.
func (p *Port) checkStream(kind byte, sender Sender) error {
	if err := sender.Check(string(kind)); err != nil {
		return err
	}
	return p.awaitRaft(kind)
}

// awaitRaft waits up to Config.Timeout for raft to be ready for a stream of the given kind. If we
// rejected callers immediately instead, they would keep retrying the handshake for as long as the
// log took to load. On a new node, raft does not start until a member connects.
func (p *Port) awaitRaft(kind byte) error {
	ready := p.RaftStarted
	switch kind {
	case StreamLiveness:
		return nil
	case StreamRaft:
		ready = p.raftOpen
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

// verifyCaller checks that the caller is the same process that is listening at the member's
// address. This stops a removed member, or a copy of the data directory running elsewhere, from
// impersonating the member. tokenHash is the hash of the caller's process token. If we have no
// address for the member, verified is false.
func (p *Port) verifyCaller(h Hello, tokenHash string) (verified bool, err error) {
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
		case !resp.KnowsKey(p.Node.Identity().KeyFor(h.Cluster), h.Cluster):
			err = fmt.Errorf("%s has the address %s, but a different node is answering there: %w", h.From, addr, ErrKeyNotProven)
		case resp.Member != h.Member:
			err = fmt.Errorf("%s has the address %s, but member %s is answering there instead of member %s",
				h.From, addr, resp.Member, h.Member)
		case resp.Incarnation != h.Incarnation || resp.TokenHash != tokenHash:
			err = fmt.Errorf("%s is running at %s, so the caller must be another process using a copy of its data directory",
				h.From, addr)
		default:
			err = p.checkVersion(h.From, resp.Format)
		}
		return addr, err
	}

	addr, err := firstSuccess(p.ctx, addrs, verifyAt, func(string) {})
	if err != nil {
		return false, err
	}
	p.recordLocation(h.Member, Location{addr, h.Incarnation, tokenHash})
	return true, nil
}

// checkVersion rejects a member that is too old to run alongside this one, given the newest state format
// that it can read.
func (p *Port) checkVersion(name string, format uint64) error {
	if format >= kv.FormatShared {
		return nil
	}

	err := fmt.Errorf("%s is running a version before 0.4.0, which cannot work with this version of %s; "+
		"upgrade every node to 0.4.0 first", name, p.self.From)
	p.Log.Warn("rejected a member", zap.String("member", name), zap.Error(err))
	return err
}
