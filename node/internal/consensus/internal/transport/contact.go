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
	"github.com/hashicorp/raft"
)

// Contact records what each peer has acknowledged to this node as leader, and the last append that
// this node received from a leader. All times are monotonic.
type Contact struct {
	Acknowledged clock.Signal // notified at each acknowledgement of a peer

	mu         sync.Mutex
	acked      map[raft.ServerID]ack
	handshakes map[raft.ServerID]handshake
	lastAppend LastAppend
}

// ack is what a peer has acknowledged in a term. The times are those at which the messages were
// sent: a response may have waited in a socket, and says nothing about the time since then.
type ack struct {
	term uint64
	sent time.Time // the last message to which the peer responded
	// appended is the last append that the peer accepted. Heartbeats do not count, because a peer
	// also accepts them while its disk hangs.
	appended time.Time
	index    uint64 // the last entry up to which the peer's log is equal to this leader's
}

// LastAppend is the last append that raft has accepted from the transport. It does not count
// heartbeats, which bypass raft's main loop and also get a response while the disk hangs.
type LastAppend struct {
	Term   uint64
	At     time.Time
	Commit uint64
	// Unreadable is the error if this version could not read an entry or a snapshot that came later.
	Unreadable error
}

// NewContact returns an empty Contact.
func NewContact() *Contact {
	return &Contact{acked: make(map[raft.ServerID]ack), handshakes: make(map[raft.ServerID]handshake)}
}

// note records what a peer has acknowledged. Responses may arrive out of order.
func (c *Contact) note(peer raft.ServerID, a ack) {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.acked[peer]
	if a.term < old.term {
		return
	}
	if a.term == old.term {
		a.sent = clock.Later(a.sent, old.sent)
		a.appended = clock.Later(a.appended, old.appended)
		a.index = max(a.index, old.index)
	}
	c.acked[peer] = a
	c.Acknowledged.Notify()
}

// MinMatchIndex returns the last log index of the peer that is furthest behind, of the peers that
// have acknowledged a message of this term that was sent at since or later. It returns the largest
// number if there is no such peer.
func (c *Contact) MinMatchIndex(term uint64, since time.Time) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	index := uint64(math.MaxUint64)
	for _, a := range c.acked {
		if a.term == term && !a.sent.Before(since) {
			index = min(index, a.index)
		}
	}
	return index
}

// noteResponse records the response to an AppendEntries request.
func (c *Contact) noteResponse(peer raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, sent time.Time) {
	if resp.Term != req.Term {
		return
	}
	a := ack{term: req.Term, sent: sent}
	if resp.Success && req.PrevLogEntry > 0 { // a heartbeat names no entry
		a.appended = sent
		a.index = lastIndexOf(req)
	}
	c.note(peer, a)
}

// TransferTargets returns the voters, except self, that have acknowledged an append of this term
// that was sent at since or later. So they run, and their disks respond. The voter with the longest
// log comes first.
func (c *Contact) TransferTargets(voters []raft.ServerID, self raft.ServerID, term uint64, since time.Time) []raft.ServerID {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []raft.ServerID
	for _, v := range voters {
		if a := c.acked[v]; v != self && a.term == term && a.index > 0 && !a.appended.Before(since) {
			out = append(out, v)
		}
	}
	slices.SortStableFunc(out, func(a, b raft.ServerID) int {
		x := c.acked[a]
		y := c.acked[b]
		return cmp.Or(cmp.Compare(y.index, x.index), y.appended.Compare(x.appended))
	})
	return out
}

// noteReceived records an append that raft has accepted from the transport.
func (c *Contact) noteReceived(term, commit uint64, at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if term >= c.lastAppend.Term { // an append of an older leader may arrive late
		c.lastAppend = LastAppend{Term: term, At: at, Commit: max(commit, c.lastAppend.Commit)}
	}
}

// noteRejected records why entries or a snapshot were rejected, if a newer version has written them.
func (c *Contact) noteRejected(why error) {
	if !errors.Is(why, kv.ErrNewerVersion) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastAppend.Unreadable = why
}

// LastAppend returns the last append that raft took, from the leader of the highest term so far.
func (c *Contact) LastAppend() LastAppend {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastAppend
}

// ackOf returns what a peer has acknowledged in a term.
func (c *Contact) ackOf(peer raft.ServerID, term uint64) ack {
	c.mu.Lock()
	defer c.mu.Unlock()
	if a := c.acked[peer]; a.term == term {
		return a
	}
	return ack{}
}

// LastAck returns when the last message was sent to which the peer responded in this term, or the
// zero time if there was none.
func (c *Contact) LastAck(peer raft.ServerID, term uint64) time.Time {
	return c.ackOf(peer, term).sent
}

// Matched returns the last entry up to which a member's log is equal to this leader's, and when the
// last append was sent that the member accepted.
func (c *Contact) Matched(peer raft.ServerID, term uint64) (index uint64, sent time.Time) {
	a := c.ackOf(peer, term)
	return a.index, a.appended
}

// QuorumSent returns the latest time for which the following is true: a majority of the voters has
// responded to a message of this term that was sent at that time or later. If self is a voter, it
// counts as if it had responded now.
func (c *Contact) QuorumSent(voters []raft.ServerID, self raft.ServerID, term uint64, now time.Time) time.Time {
	times := make([]time.Time, 0, membership.MaxMembers)
	for _, v := range voters {
		if v == self {
			times = append(times, now)
		} else {
			times = append(times, c.LastAck(v, term))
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
func (c *Contact) NoteHandshake(peer raft.ServerID, format, memory uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.handshakes[peer] = handshake{format, memory}
}

// Forget deletes the records about a peer.
func (c *Contact) Forget(peer raft.ServerID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.acked, peer)
	delete(c.handshakes, peer)
}

// ReadableFormat returns the newest format of the state that a peer can read, or 0 if that is
// unknown.
func (c *Contact) ReadableFormat(peer raft.ServerID) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.handshakes[peer].format
}

// Memory returns a peer's memory limit in bytes, or 0 if this node has never connected to the peer.
func (c *Contact) Memory(peer raft.ServerID) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.handshakes[peer].memory
}
