package transport

import (
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/hashicorp/raft"
)

// RequestVote implements raft.Transport. It fails while the disk is stalled, since this node would
// be unable to act as leader.
func (t *Transport) RequestVote(
	id raft.ServerID, addr raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	if err := t.cfg.Gate.Check(); err != nil {
		return err
	}

	t.tally.noteRequest(id, args.Term)
	err := retryStaleConn(func() error { return t.NetworkTransport.RequestVote(id, addr, args, resp) })
	err = t.checkResponse(id, args.Term, resp.Term, err)
	t.tally.noteResult(id, args.Term, err == nil && resp.Granted)
	return err
}

// A voteTally counts the votes in this node's most recent election. Note that raft sends its vote
// requests one by one, and may stop to persist its own vote in between.
type tally struct {
	mu          sync.Mutex
	term        uint64
	pending     map[raft.ServerID]bool      // outstanding requests; the value is whether the voter can vote
	unableSince map[raft.ServerID]time.Time // see SetCanVote
	absent      []raft.ServerID             // see CallElection
	lost        int                         // number of requests that failed or were denied
	askedAt     time.Time                   // when the last vote request was sent
	changedAt   time.Time                   // time of the last reset, request or result
}

// reset prepares the tally for a new election, before raft has sent any vote requests.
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

// recordVoteRequest records an incoming vote request, and calls OnCandidate if it is the first for
// a newer term.
func (t *Transport) noteAsked(req *raft.RequestVoteRequest) {
	if req.Term <= t.askedInTerm.Load() {
		return
	}
	t.askedInTerm.Store(req.Term)
	if t.cfg.OnCandidate != nil && req.Term > t.cfg.Raft().CurrentTerm() {
		t.cfg.OnCandidate(raft.ServerID(req.ID))
	}
}

// VoteRequestTerm returns the highest term for which this node has received a vote request.
func (t *Transport) AskedInTerm() uint64 { return t.askedInTerm.Load() }

// MissedVoteRequest reports whether a voter with the given VoteRequestTerm has yet to receive a
// vote request that we sent before the given time.
func (t *Transport) HasMissedRequest(askedInTerm uint64, before time.Time) bool {
	c := &t.tally
	c.mu.Lock()
	defer c.mu.Unlock()
	return askedInTerm < c.term && c.askedAt.Before(before)
}

// SetCanVote records whether voter is currently able to vote. It can't if its disk is stalled or
// our request never arrived. Once that has been the case for the grace period, MayWin stops
// counting on its vote, although the request remains outstanding.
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

// MayWin reports whether this node can still win a majority in its most recent election. A vote is
// considered in flight until its request fails, however slow the voter's disk is. timeout limits
// how long raft may take to send the first request, and to count the votes once all the results are
// in.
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

// RequestPreVote implements raft.WithPreVote. It reports the pre-vote as denied without sending
// anything. This ensures that raft's own timeouts never increment the term, and only package
// election calls elections.
func (t *Transport) RequestPreVote(
	raft.ServerID, raft.ServerAddress, *raft.RequestPreVoteRequest, *raft.RequestPreVoteResponse,
) error {
	return nil
}
