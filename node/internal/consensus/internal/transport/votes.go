package transport

import (
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/hashicorp/raft"
)

// RequestVote implements raft.Transport. It fails while the disk is stalled, because this node could not
// lead.
func (t *Transport) RequestVote(id raft.ServerID, addr raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if err := t.cfg.Gate.Check(); err != nil {
		return err
	}
	t.tally.noteRequest(id, args.Term)
	err := retryStaleConn(func() error { return t.NetworkTransport.RequestVote(id, addr, args, resp) })
	err = t.checkResponse(id, args.Term, resp.Term, err)
	t.tally.noteResult(id, args.Term, err == nil && resp.Granted)
	return err
}

// tally counts the votes of this node's last election. raft asks the peers one after the other, and
// may write its own vote to the disk in between.
type tally struct {
	mu          sync.Mutex
	term        uint64
	pending     map[raft.ServerID]bool      // the voters whose requests have no result; false while one cannot vote
	unableSince map[raft.ServerID]time.Time // see NoteAbility
	absent      []raft.ServerID             // see CallElection
	lost        int
	askedAt     time.Time // of the last request
	changedAt   time.Time // of the call, or of the last request or result
}

// noteCall begins the next election, in which raft has asked no peer yet.
func (c *tally) noteCall(absent []raft.ServerID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.term = 0
	c.absent = absent
	c.pending = nil
	c.lost = 0
	c.changedAt = clock.Now()
}

func (c *tally) noteRequest(voter raft.ServerID, term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if term > c.term || c.pending == nil {
		c.term = term
		c.pending = make(map[raft.ServerID]bool)
		c.unableSince = make(map[raft.ServerID]time.Time)
		c.lost = 0
	}
	if term == c.term {
		c.pending[voter] = !slices.Contains(c.absent, voter)
		c.askedAt = clock.Now()
		c.changedAt = c.askedAt
	}
}

func (c *tally) noteResult(voter raft.ServerID, term uint64, isGranted bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if term != c.term {
		return
	}
	delete(c.pending, voter)
	c.changedAt = clock.Now()
	if !isGranted {
		c.lost++
	}
}

// noteAsked records a request for this node's vote, and reports the first one of a later term.
func (t *Transport) noteAsked(req *raft.RequestVoteRequest) {
	if req.Term <= t.askedInTerm.Load() {
		return
	}
	t.askedInTerm.Store(req.Term)
	if t.cfg.OnCandidate != nil && req.Term > t.cfg.Raft().CurrentTerm() {
		t.cfg.OnCandidate(raft.ServerID(req.ID))
	}
}

// AskedInTerm returns the highest term in which a request for this node's vote has arrived.
func (t *Transport) AskedInTerm() uint64 { return t.askedInTerm.Load() }

// HasMissedRequest reports whether this node has asked for votes before a moment, and in a later term
// than a voter's AskedInTerm.
func (t *Transport) HasMissedRequest(askedInTerm uint64, before time.Time) bool {
	c := &t.tally
	c.mu.Lock()
	defer c.mu.Unlock()
	return askedInTerm < c.term && c.askedAt.Before(before)
}

// NoteAbility notes whether a voter can vote at present. MayWin does not count on one that cannot,
// because its disk is stalled or the request has not arrived, although that request stays open.
// This takes effect once the voter has been unable to vote for the grace period.
func (t *Transport) NoteAbility(voter raft.ServerID, canVote bool, grace time.Duration) {
	c := &t.tally
	c.mu.Lock()
	defer c.mu.Unlock()
	wasAble, isPending := c.pending[voter]
	if !isPending {
		return
	}
	if canVote {
		delete(c.unableSince, voter)
	} else if c.unableSince[voter].IsZero() {
		c.unableSince[voter] = clock.Now()
	}
	c.pending[voter] = canVote || (wasAble && clock.Now().Sub(c.unableSince[voter]) < grace)
}

// MayWin reports whether a majority of the voters may still vote for this node in its last
// election. A vote is on its way until its request fails, however slow the voter's disk is. Once all
// requests have a result, raft has timeout to count them. It has the same time to send the first request.
func (t *Transport) MayWin(voters int, timeout time.Duration) bool {
	c := &t.tally
	c.mu.Lock()
	defer c.mu.Unlock()
	possible := voters - c.lost
	for _, canVote := range c.pending {
		if !canVote {
			possible--
		}
	}
	isOpen := len(c.pending) > 0 || clock.Now().Sub(c.changedAt) < timeout
	return isOpen && possible >= membership.Majority(voters)
}

// RequestPreVote implements raft.WithPreVote. It sends nothing, and reports a refusal. So raft's own
// timeouts never raise a term, and only package election calls elections.
func (t *Transport) RequestPreVote(raft.ServerID, raft.ServerAddress, *raft.RequestPreVoteRequest, *raft.RequestPreVoteResponse) error {
	return nil
}
