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

// PeerProgress records what each peer has acknowledged to this node as leader, and the last append
// that this node received from a leader. All times are monotonic.
type PeerProgress struct {
	Acknowledged syncs.Signal // notified at each acknowledgement of a peer

	mu         sync.Mutex
	acked      map[raft.ServerID]ack
	handshakes map[raft.ServerID]handshake
	lastAppend LastAppend
	announced  time.Duration // see Announced
	waitsUntil time.Time
}

// ack is what a peer has acknowledged in a term. The times are those at which the messages were
// sent: a response may have waited in a socket, and says nothing about the time since then.
type ack struct {
	term uint64
	sent time.Time // the last message to which the peer responded
	// waitsUntil is the time before which the peer certainly supports no election: see leadertimeout.go.
	waitsUntil time.Time
	// appended is the last append that the peer accepted. Heartbeats do not count, because a peer
	// also accepts them while its disk is stalled.
	appended time.Time
	index    uint64 // the last entry up to which the peer's log is equal to this leader's
}

// LastAppend is the last append that raft has accepted from the transport. It does not count
// heartbeats, which bypass raft's main loop and also get a response while the disk is stalled.
type LastAppend struct {
	Term   uint64
	At     time.Time
	Commit uint64
	// Unreadable is the error if this version could not read an entry or a snapshot that came later.
	Unreadable error
}

// NewPeerProgress returns an empty PeerProgress.
func NewPeerProgress() *PeerProgress {
	return &PeerProgress{acked: make(map[raft.ServerID]ack), handshakes: make(map[raft.ServerID]handshake)}
}

// note records what a peer has acknowledged. Responses may arrive out of order.
func (p *PeerProgress) note(peer raft.ServerID, a ack) {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.acked[peer]
	if a.term < old.term {
		return
	}
	if a.term == old.term {
		a.sent = clock.Later(a.sent, old.sent)
		a.waitsUntil = clock.Later(a.waitsUntil, old.waitsUntil)
		a.appended = clock.Later(a.appended, old.appended)
		a.index = max(a.index, old.index)
	}
	p.acked[peer] = a
	p.Acknowledged.Notify()
}

// MinMatchIndex returns the last log index of the peer that is furthest behind, of the peers that
// have acknowledged a message of this term that was sent at since or later. It returns the largest
// number if there is no such peer.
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

// noteResponse records the response to an AppendEntries request that has announced timeout.
func (p *PeerProgress) noteResponse(peer raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, sent time.Time, timeout time.Duration) {
	if resp.Term != req.Term {
		p.note(peer, ack{term: resp.Term}) // a later term voids the peer's earlier responses
		return
	}
	a := ack{term: req.Term, sent: sent, waitsUntil: sent.Add(timeout)}
	if resp.Success && req.PrevLogEntry > 0 { // a heartbeat names no entry
		a.appended = sent
		a.index = lastIndexOf(req)
	}
	p.note(peer, a)
}

// TransferTargets returns the voters, except self, that have acknowledged an append of this term
// that was sent at since or later. So they run, and their disks respond. The voter with the longest
// log comes first.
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

// noteReceived records an append that raft has accepted from the transport.
func (p *PeerProgress) noteReceived(term, commit uint64, at time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if term >= p.lastAppend.Term { // an append of an older leader may arrive late
		p.lastAppend = LastAppend{Term: term, At: at, Commit: max(commit, p.lastAppend.Commit)}
	}
}

// noteAnnounced records the leader timeout of a message that has just arrived. Heartbeats overtake appends,
// so an earlier message may expire later.
func (p *PeerProgress) noteAnnounced(timeout time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.announced = timeout
	p.waitsUntil = clock.Later(p.waitsUntil, clock.Now().Add(timeout))
}

// Announced returns the last leader timeout that this node has received, and when all of them expire.
// Both are zero if there was none.
func (p *PeerProgress) Announced() (last time.Duration, waitsUntil time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.announced, p.waitsUntil
}

// noteRejected records why entries or a snapshot were rejected, if a newer version has written them.
func (p *PeerProgress) noteRejected(why error) {
	if !errors.Is(why, kv.ErrNewerVersion) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastAppend.Unreadable = why
}

// LastAppend returns the last append that raft took, from the leader of the highest term so far.
func (p *PeerProgress) LastAppend() LastAppend {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lastAppend
}

// ackOf returns what a peer has acknowledged in a term.
func (p *PeerProgress) ackOf(peer raft.ServerID, term uint64) ack {
	p.mu.Lock()
	defer p.mu.Unlock()
	if a := p.acked[peer]; a.term == term {
		return a
	}
	return ack{}
}

// LastAck returns when the last message was sent to which the peer responded in this term, or the
// zero time if there was none.
func (p *PeerProgress) LastAck(peer raft.ServerID, term uint64) time.Time {
	return p.ackOf(peer, term).sent
}

// Matched returns the last entry up to which a member's log is equal to this leader's, and when the
// last append was sent that the member accepted.
func (p *PeerProgress) Matched(peer raft.ServerID, term uint64) (index uint64, sent time.Time) {
	a := p.ackOf(peer, term)
	return a.index, a.appended
}

// QuorumSent returns the latest time for which the following is true: a majority of the voters has
// responded to a message of this term that was sent at that time or later. If self is a voter, it
// counts as if it had responded now.
func (p *PeerProgress) QuorumSent(voters []raft.ServerID, self raft.ServerID, term uint64, now time.Time) time.Time {
	return p.quorumTime(voters, self, term, now, func(a ack) time.Time { return a.sent })
}

// LeaseEnd returns the time before which a majority of the voters certainly supports no election. If self is
// a voter, it counts as if it waited for longer than any other.
func (p *PeerProgress) LeaseEnd(voters []raft.ServerID, self raft.ServerID, term uint64, now time.Time) time.Time {
	return p.quorumTime(voters, self, term, now.Add(math.MaxInt64/2), func(a ack) time.Time { return a.waitsUntil })
}

// quorumTime returns the latest time that a majority of the voters has reached. own is the time of self.
func (p *PeerProgress) quorumTime(voters []raft.ServerID, self raft.ServerID, term uint64, own time.Time, timeOf func(ack) time.Time) time.Time {
	times := make([]time.Time, 0, membership.MaxMembers)
	for _, v := range voters {
		if v == self {
			times = append(times, own)
		} else {
			times = append(times, timeOf(p.ackOf(v, term)))
		}
	}
	if len(times) == 0 {
		return time.Time{}
	}
	slices.SortFunc(times, func(a, b time.Time) int { return b.Compare(a) })
	return times[len(times)/2]
}

// handshake has what a peer has stated in its peer.HelloReply.
type handshake struct {
	format uint64 // the newest format of the state that the peer can read
	memory uint64 // the peer's memory limit in bytes
}

// NoteHandshake records the format and the memory limit of a peer. The caller
// calls it for each new connection, before it sends anything over it.
func (p *PeerProgress) NoteHandshake(peer raft.ServerID, format, memory uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handshakes[peer] = handshake{format, memory}
}

// Forget deletes the records about a peer.
func (p *PeerProgress) Forget(peer raft.ServerID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.acked, peer)
	delete(p.handshakes, peer)
}

// ReadableFormat returns the newest format of the state that a peer can read, or 0 if that is
// unknown.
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
