package transport

import (
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/hashicorp/raft"
)

// RequestVote implements raft.Transport. It fails while the disk is stalled, since this node would
// be unable to act as leader.
func (t *Transport) RequestVote(
	id raft.ServerID, addr raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	if err := t.cfg.Standing.Check(standing.Replicate); err != nil {
		return err
	}

	t.tally.recordRequest(id, args.Term)
	t.recordLeases(t.cfg.Self, args.Term, t.granted.report())
	send := func() error { return t.Network.RequestVote(id, addr, args, resp) }
	err := retryStaleConn(send)

	// The port gives up on a connection if the peer only responds on newer ones, as it may after a
	// partition. Such a voter is probably still storing its vote, and a new election would waste that work.
	if err != nil && t.tally.isResponding(id, args.Term, 2*t.cfg.HeartbeatTimeout) {
		err = retryStaleConn(send)
	}
	err = t.checkResponse(id, args.Term, resp.Term, err)

	if err == nil && resp.Term == args.Term {
		var report leaseReport
		_ = json.Unmarshal(resp.Peers, &report) // a vote without a report leaves it zero
		t.recordLeases(id, args.Term, report)
		if t.cfg.OnVote != nil {
			t.cfg.OnVote()
		}
	}
	t.tally.recordResult(id, args.Term, err == nil && resp.Granted)
	return err
}

// A voteTally counts the votes in this node's most recent election. Note that raft sends its vote
// requests one by one, and may stop to persist its own vote in between.
type voteTally struct {
	mu          sync.Mutex
	term        uint64
	pending     map[raft.ServerID]bool      // outstanding requests; the value is whether the voter can vote
	unableSince map[raft.ServerID]time.Time // see SetCanVote
	ableAt      map[raft.ServerID]time.Time // when a poll last showed that the voter can vote
	absent      []raft.ServerID             // see CallElection
	lost        int                         // number of requests that failed or were denied
	requestedAt time.Time                   // when the last vote request was sent
	changedAt   time.Time                   // time of the last reset, request or result
}

// reset prepares the tally for a new election, before raft has sent any vote requests.
func (vt *voteTally) reset(absent []raft.ServerID) {
	vt.mu.Lock()
	defer vt.mu.Unlock()
	vt.term = 0
	vt.absent = absent
	vt.pending = nil
	vt.lost = 0
	vt.changedAt = clock.Now()
}

func (vt *voteTally) recordRequest(voter raft.ServerID, term uint64) {
	vt.mu.Lock()
	defer vt.mu.Unlock()

	if term > vt.term || vt.pending == nil {
		vt.term = term
		vt.pending = make(map[raft.ServerID]bool)
		vt.unableSince = make(map[raft.ServerID]time.Time)
		vt.ableAt = make(map[raft.ServerID]time.Time)
		vt.lost = 0
	}
	if term == vt.term {
		vt.pending[voter] = !slices.Contains(vt.absent, voter)
		vt.requestedAt = clock.Now()
		vt.changedAt = vt.requestedAt
	}
}

// isResponding reports whether a poll in the last maxAge has shown that voter can vote in term.
func (vt *voteTally) isResponding(voter raft.ServerID, term uint64, maxAge time.Duration) bool {
	vt.mu.Lock()
	defer vt.mu.Unlock()
	return term == vt.term && clock.Now().Sub(vt.ableAt[voter]) < maxAge
}

func (vt *voteTally) recordResult(voter raft.ServerID, term uint64, granted bool) {
	vt.mu.Lock()
	defer vt.mu.Unlock()

	if term != vt.term {
		return
	}
	delete(vt.pending, voter)
	vt.changedAt = clock.Now()
	if !granted {
		vt.lost++
	}
}

// recordVoteRequest records an incoming vote request, and calls OnCandidate if it is the first for
// a newer term.
func (t *Transport) recordVoteRequest(req *raft.RequestVoteRequest) {
	if req.Term <= t.voteRequestTerm.Load() {
		return
	}
	t.voteRequestTerm.Store(req.Term)
	if t.cfg.OnCandidate != nil && req.Term > t.cfg.Raft().CurrentTerm() {
		t.cfg.OnCandidate(raft.ServerID(req.ID))
	}
}

// VoteRequestTerm returns the highest term for which this node has received a vote request.
func (t *Transport) VoteRequestTerm() uint64 { return t.voteRequestTerm.Load() }

// MissedVoteRequest reports whether a voter with the given VoteRequestTerm has yet to receive a
// vote request that we sent before the given time.
func (t *Transport) MissedVoteRequest(voteRequestTerm uint64, before time.Time) bool {
	vt := &t.tally
	vt.mu.Lock()
	defer vt.mu.Unlock()
	return voteRequestTerm < vt.term && vt.requestedAt.Before(before)
}

// SetCanVote records whether voter is currently able to vote. It can't if its disk is stalled or
// our request never arrived. Once that has been the case for the grace period, MayWin stops
// counting on its vote, although the request remains outstanding.
func (t *Transport) SetCanVote(voter raft.ServerID, canVote bool, grace time.Duration) {
	vt := &t.tally
	vt.mu.Lock()
	defer vt.mu.Unlock()

	couldVote, pending := vt.pending[voter]
	if !pending {
		return
	}

	if canVote {
		delete(vt.unableSince, voter)
		vt.ableAt[voter] = clock.Now()
	} else if vt.unableSince[voter].IsZero() {
		vt.unableSince[voter] = clock.Now()
	}
	vt.pending[voter] = canVote || (couldVote && clock.Now().Sub(vt.unableSince[voter]) < grace)
}

// MayWin reports whether this node can still win a majority in its most recent election. A vote is
// considered in flight until its request fails, however slow the voter's disk is, unless SetCanVote
// or CallElection has ruled it out. timeout limits how long raft may take to send the first
// request, and to count the votes once all the results are in.
func (t *Transport) MayWin(voters int, timeout time.Duration) bool {
	vt := &t.tally
	vt.mu.Lock()
	defer vt.mu.Unlock()

	possible := voters - vt.lost
	for _, canVote := range vt.pending {
		if !canVote {
			possible--
		}
	}

	undecided := len(vt.pending) > 0 || clock.Now().Sub(vt.changedAt) < timeout
	return undecided && possible >= membership.Majority(voters)
}

// RequestPreVote implements raft.WithPreVote. It reports the pre-vote as denied without sending
// anything. This ensures that raft's own timeouts never increment the term, and only package
// election calls elections.
func (t *Transport) RequestPreVote(
	raft.ServerID, raft.ServerAddress, *raft.RequestPreVoteRequest, *raft.RequestPreVoteResponse,
) error {
	return nil
}
