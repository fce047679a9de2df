package transport

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// PeerProgress tracks replication in both directions: what each peer has acknowledged while this
// node is the leader, and the last append received while it is a follower. All times are monotonic.
type PeerProgress struct {
	Acknowledged syncs.Signal // notified whenever a peer acknowledges a message

	mu         sync.Mutex
	acked      map[raft.ServerID]ack
	handshakes map[raft.ServerID]handshake
	lastAppend LastAppend
}

// An ack records what a peer has acknowledged in one term. It uses send times rather than receive
// times, because a response may have been sitting in a socket buffer and says nothing about what
// has happened since.
type ack struct {
	term uint64
	sent time.Time // send time of the latest message the peer responded to
	// leaseEnd is the earliest time at which the peer could support an election; see
	// leadertimeout.go.
	leaseEnd time.Time
	// appended is the send time of the latest append the peer accepted. Heartbeats are excluded,
	// because a peer accepts them even while its disk is stalled.
	appended time.Time
	index    uint64 // highest index at which the peer's log is known to match ours
}

// LastAppend describes the most recent append delivered to raft. Heartbeats are excluded, because
// they bypass raft's main loop and succeed even while the disk is stalled.
type LastAppend struct {
	Term   uint64
	At     time.Time
	Commit uint64
	// Unreadable is non-nil if an entry or snapshot has since arrived that this version cannot
	// read.
	Unreadable error
}

// NewPeerProgress returns an empty PeerProgress.
func NewPeerProgress() *PeerProgress {
	return &PeerProgress{acked: make(map[raft.ServerID]ack), handshakes: make(map[raft.ServerID]handshake)}
}

// record merges an acknowledgement into the peer's progress. Responses may arrive out of order.
func (p *PeerProgress) record(peer raft.ServerID, a ack) {
	p.mu.Lock()
	defer p.mu.Unlock()

	old := p.acked[peer]
	if a.term < old.term {
		return
	}
	if a.term == old.term {
		a.sent = clock.Later(a.sent, old.sent)
		a.leaseEnd = clock.Later(a.leaseEnd, old.leaseEnd)
		a.appended = clock.Later(a.appended, old.appended)
		a.index = max(a.index, old.index)
	}

	p.acked[peer] = a
	p.Acknowledged.Notify()
}

// MinMatchIndex returns the lowest match index among recently active peers, or math.MaxUint64 if
// there are none. A peer is active if it has acknowledged a message sent in the given term, no
// earlier than since.
func (p *PeerProgress) MinMatchIndex(term uint64, since time.Time) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()

	index := uint64(math.MaxUint64)
	for _, a := range p.acked {
		if a.term == term && !a.sent.Before(since) {
			index = min(index, a.index)
		}
	}
	return index
}

// recordResponse records the response to an AppendEntries request. timeout is the leader timeout
// that the request announced.
func (p *PeerProgress) recordResponse(
	peer raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
	sent time.Time, timeout time.Duration,
) {
	if resp.Term != req.Term {
		p.record(peer, ack{term: resp.Term}) // a newer term invalidates the peer's earlier responses
		return
	}

	a := ack{term: req.Term, sent: sent, leaseEnd: sent.Add(timeout)}
	if resp.Success && req.PrevLogEntry > 0 { // PrevLogEntry is zero for heartbeats
		a.appended = sent
		a.index = lastIndexOf(req)
	}
	p.record(peer, a)
}

// TransferTargets returns the other voters that could take over as leader, longest log first. To
// qualify, a voter must have acknowledged an append sent in the given term, no earlier than since.
// That shows that it is up and its disk is working.
func (p *PeerProgress) TransferTargets(voters []raft.ServerID, self raft.ServerID, term uint64, since time.Time) []raft.ServerID {
	p.mu.Lock()
	defer p.mu.Unlock()

	var out []raft.ServerID
	for _, v := range voters {
		if a := p.acked[v]; v != self && a.term == term && a.index > 0 && !a.appended.Before(since) {
			out = append(out, v)
		}
	}

	slices.SortStableFunc(out, func(a, b raft.ServerID) int {
		x := p.acked[a]
		y := p.acked[b]
		return cmp.Or(cmp.Compare(y.index, x.index), y.appended.Compare(x.appended))
	})
	return out
}

// recordReceived records that an append was delivered to raft.
func (p *PeerProgress) recordReceived(term, commit uint64, at time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if term >= p.lastAppend.Term { // ignore delayed appends from earlier leaders
		p.lastAppend = LastAppend{Term: term, At: at, Commit: max(commit, p.lastAppend.Commit)}
	}
}

// recordRejected remembers err if it indicates that an entry or snapshot was written by a newer
// version.
func (p *PeerProgress) recordRejected(err error) {
	if !errors.Is(err, kv.ErrNewerVersion) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastAppend.Unreadable = err
}

// LastAppend returns the most recent append delivered to raft in the highest term seen so far.
func (p *PeerProgress) LastAppend() LastAppend {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lastAppend
}

// ackFor returns what peer has acknowledged in the given term.
func (p *PeerProgress) ackFor(peer raft.ServerID, term uint64) ack {
	p.mu.Lock()
	defer p.mu.Unlock()
	if a := p.acked[peer]; a.term == term {
		return a
	}
	return ack{}
}

// LastAck returns the send time of the latest message that peer responded to in the given term, or
// the zero time if there is none.
func (p *PeerProgress) LastAck(peer raft.ServerID, term uint64) time.Time {
	return p.ackFor(peer, term).sent
}

// Matched returns the peer's match index and the send time of the latest append it accepted.
func (p *PeerProgress) Matched(peer raft.ServerID, term uint64) (index uint64, sent time.Time) {
	a := p.ackFor(peer, term)
	return a.index, a.appended
}

// QuorumSent returns the latest time t such that a majority of voters have responded to a message
// sent at or after t in the given term. If self is a voter, its timestamp is taken to be now.
func (p *PeerProgress) QuorumSent(voters []raft.ServerID, self raft.ServerID, term uint64, now time.Time) time.Time {
	return p.quorumTime(voters, self, term, now, func(a ack) time.Time { return a.sent })
}

// LeaseEnd returns the time until which a majority of voters have promised not to support an
// election. If self is a voter, its own promise never expires.
func (p *PeerProgress) LeaseEnd(voters []raft.ServerID, self raft.ServerID, term uint64, now time.Time) time.Time {
	return p.quorumTime(voters, self, term, now.Add(math.MaxInt64/2), func(a ack) time.Time { return a.leaseEnd })
}

// quorumTime returns the latest timestamp reached by a majority of voters, using own as the
// timestamp for self.
func (p *PeerProgress) quorumTime(
	voters []raft.ServerID, self raft.ServerID, term uint64, own time.Time, timestamp func(ack) time.Time,
) time.Time {
	times := make([]time.Time, 0, membership.MaxMembers)
	for _, v := range voters {
		if v == self {
			times = append(times, own)
		} else {
			times = append(times, timestamp(p.ackFor(v, term)))
		}
	}
	if len(times) == 0 {
		return time.Time{}
	}

	slices.SortFunc(times, func(a, b time.Time) int { return b.Compare(a) })
	return times[len(times)/2]
}

// A handshake holds the capabilities that a peer advertised when we connected to it.
type handshake struct {
	format uint64 // newest state format the peer can read
	memory uint64 // the peer's memory limit in bytes
}

// RecordHandshake records a peer's state format and memory limit. It must be called for every new
// connection before anything is sent on it.
func (p *PeerProgress) RecordHandshake(peer raft.ServerID, format, memory uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handshakes[peer] = handshake{format, memory}
}

// Forget discards everything known about peer.
func (p *PeerProgress) Forget(peer raft.ServerID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.acked, peer)
	delete(p.handshakes, peer)
}

// ReadableFormat returns the newest state format that peer can read, or 0 if unknown.
func (p *PeerProgress) ReadableFormat(peer raft.ServerID) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.handshakes[peer].format
}

// Memory returns a peer's memory limit in bytes, or 0 if this node has never connected to the peer.
func (p *PeerProgress) Memory(peer raft.ServerID) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.handshakes[peer].memory
}
