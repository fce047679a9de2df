package readindex

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
)

// resendInterval is how often a round resends unanswered requests and checks whether it can still
// succeed.
const resendInterval = 20 * time.Millisecond

// leader runs the rounds that confirm this node's leadership. Each round notes the commit index and
// then asks every voter for its current term.
//
// If a majority (counting this node) is still in our term, no newer leader can have committed
// anything before the round started. It would have needed a vote from a node in that majority, and
// that node would have moved to the newer term. The index therefore covers every write acknowledged
// before the round. docs/internals/consensus.md explains why raft's VerifyLeader and applied index
// are not sufficient.
type leader struct {
	reader *Reader
	client *peer.ReadIndexClient

	mu        sync.Mutex
	requestID uint64        // id of the current or most recent round
	pending   commitClaim   // updated as confirmations arrive
	confirmed chan struct{} // closed once a majority has confirmed the term
}

// Run performs one round and stores the result in round.
func (l *leader) Run(round *Round) {
	r := l.reader
	claim, ok := r.claimCommit() // must happen before we send any requests
	if !ok {
		round.Err = errNotConfirmed
		return
	}

	r.QuorumRoundCount.Add(1)
	round.Term = claim.term
	round.Index = claim.index

	requestID, confirmed := l.startRound(claim)
	l.client.CloseAllExcept(claim.voters...)
	for {
		for _, voter := range claim.voters {
			l.client.Send(voter, requestID)
		}
		select {
		case <-confirmed:
			return
		case <-r.Ctx.Done():
			round.Err = outcome.ErrClosed
			return
		case <-time.After(resendInterval):
		}

		if term, ok := r.Replica.LeaderTerm(); !ok || term != claim.term || round.expired() {
			round.Err = errNotConfirmed
			return
		}
	}
}

// startRound starts counting confirmations for claim. It returns the id to use in requests.
func (l *leader) startRound(claim commitClaim) (requestID uint64, confirmed chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requestID++
	l.pending = claim
	l.pending.voters = slices.Clone(claim.voters)
	l.confirmed = make(chan struct{})
	if claim.needed == 0 {
		close(l.confirmed)
	}
	return l.requestID, l.confirmed
}

// handleResponse counts a voter's confirmation, ignoring duplicates. It also ignores responses from
// earlier rounds, since those requests were sent before the current reads arrived.
func (l *leader) handleResponse(voter string, resp peer.ReadIndexResponse) {
	l.mu.Lock()
	defer l.mu.Unlock()

	i := slices.Index(l.pending.voters, voter)
	if !resp.OK || resp.Number != l.requestID || resp.Term != l.pending.term || i < 0 {
		return
	}

	l.pending.voters = slices.Delete(l.pending.voters, i, i+1)
	l.pending.needed--
	if l.pending.needed == 0 {
		close(l.confirmed)
	}
}

// A commitClaim holds a leader's commit index and the quorum needed to confirm it.
type commitClaim struct {
	term, index uint64
	voters      []string // excluding this node
	needed      int      // how many of them must confirm that there is no newer leader
}

// claimCommit returns this node's commit index, or false if it is not the leader. It checks
// leadership both before and after reading the values to make sure that they are all from the same
// term.
func (r *Reader) claimCommit() (c commitClaim, ok bool) {
	c.term, ok = r.Replica.LeaderTerm()
	c.index = r.Replica.Raft.CommitIndex()
	c.voters, c.needed = r.Replica.OtherVoters()
	term, stillLeader := r.Replica.LeaderTerm()
	return c, ok && stillLeader && term == c.term
}

// AwaitOwnCommits is like AwaitReadIndex but skips the round. It waits until this node has applied
// its own commit index and returns its term. It returns 0 if the node does not believe it is the
// leader or the wait fails. The state is only linearizable if a later AwaitReadIndex succeeds in
// the same term.
func (r *Reader) AwaitOwnCommits(ctx context.Context) (term uint64) {
	claim, ok := r.claimCommit()
	if !ok || r.AwaitIndex(ctx, claim.index) != nil {
		return 0
	}
	return claim.term
}

// confirmLeadership joins the next quorum round and waits for it to finish.
func (r *Reader) confirmLeadership() *Round {
	round := r.QuorumRounds.Join()
	<-round.done // also closed when the node stops
	return round
}

// HandleTermRequest responds with this node's current term. raft persists a new term, then exposes
// it, and only then votes, so a node that has voted for another leader can never report the old
// term. The leader adds its latest proof.
func (r *Reader) HandleTermRequest(string) peer.ReadIndexResponse {
	if p, isLeader := r.leaderProof(); isLeader {
		if age := time.Since(p.asOf); age <= peer.MaxIndexAge {
			return peer.ReadIndexResponse{OK: true, Term: p.term, Index: p.index, Age: age}
		}
	}
	return peer.ReadIndexResponse{OK: true, Term: r.Replica.Raft.CurrentTerm()}
}

// HandleIndexRequest responds to a follower's request for the read index. If the leader and that
// follower form a majority, it responds immediately, because the term check in follower.attempt
// provides the confirmation that leader.Run would. Otherwise, it runs a round first.
func (r *Reader) HandleIndexRequest(member string) peer.ReadIndexResponse {
	if c, ok := r.claimCommit(); ok && c.needed <= 1 && slices.Contains(c.voters, member) {
		return peer.ReadIndexResponse{OK: true, Term: c.term, Index: c.index}
	}
	round := r.confirmLeadership()
	return peer.ReadIndexResponse{OK: round.Err == nil, Term: round.Term, Index: round.Index}
}
