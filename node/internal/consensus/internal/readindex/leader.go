package readindex

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
)

// resendInterval is the time after which a round repeats its unanswered requests, and checks whether
// it can still succeed.
const resendInterval = 20 * time.Millisecond

// leader runs the leader's rounds. A round reads the commit index, and then asks each voter for its
// current term. If a majority, this node included, is still in this leader's term, no later leader
// had committed anything before the round began: that leader would have needed the vote of a node
// in this majority, and that node would be in its term. So the index covers all writes that were
// acknowledged before the round. DESIGN.md explains why raft's VerifyLeader and its applied index
// are not sufficient.
type leader struct {
	reader *Reader
	client *peer.ReadIndexClient

	mu        sync.Mutex
	number    uint64        // of the present round, or of the last one
	pending   commitClaim   // its voters and needed shrink with each confirmation
	confirmed chan struct{} // closed once a majority has confirmed the term
}

// Run runs one round.
func (l *leader) Run(round *Round) {
	r := l.reader
	claim, ok := r.claimCommit() // before the requests are sent
	if !ok {
		round.Err = errNotConfirmed
		return
	}
	r.QuorumRoundCount.Add(1)
	round.Term = claim.term
	round.Index = claim.index
	number, confirmed := l.begin(claim)
	l.client.Keep(claim.voters...)
	for {
		for _, voter := range claim.voters {
			l.client.Send(voter, number)
		}
		select {
		case <-confirmed:
			return
		case <-r.Ctx.Done():
			round.Err = outcome.ErrClosed
			return
		case <-time.After(resendInterval):
		}
		if term, ok := r.Replica.Leading(); !ok || term != claim.term || round.isOverdue() {
			round.Err = errNotConfirmed
			return
		}
	}
}

// begin starts counting the confirmations of a claim. It returns the number for the requests.
func (l *leader) begin(claim commitClaim) (number uint64, confirmed chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.number++
	l.pending = claim
	l.pending.voters = slices.Clone(claim.voters)
	l.confirmed = make(chan struct{})
	if claim.needed == 0 {
		close(l.confirmed)
	}
	return l.number, l.confirmed
}

// handleResponse counts a voter's confirmation, once. It ignores responses to the requests of earlier
// rounds, which were sent before the reads arrived.
func (l *leader) handleResponse(voter string, resp peer.ReadIndexResponse) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.Index(l.pending.voters, voter)
	if !resp.OK || resp.Number != l.number || resp.Term != l.pending.term || i < 0 {
		return
	}
	l.pending.voters = slices.Delete(l.pending.voters, i, i+1)
	l.pending.needed--
	if l.pending.needed == 0 {
		close(l.confirmed)
	}
}

// commitClaim is a leader's commit index, and what is necessary to confirm it.
type commitClaim struct {
	term, index uint64
	voters      []string // the other voters
	needed      int      // how many of them must confirm that there is no later leader
}

// claimCommit returns the commit index of this leader, or false if this node does not lead. It
// checks that the node leads before and after it reads the rest, so that all values belong to one
// term.
func (r *Reader) claimCommit() (c commitClaim, ok bool) {
	c.term, ok = r.Replica.Leading()
	c.index = r.Replica.Raft.CommitIndex()
	c.voters, c.needed = r.Replica.OtherVoters()
	term, isStillLeading := r.Replica.Leading()
	return c, ok && isStillLeading && term == c.term
}

// AwaitOwnCommits is AwaitReadIndex without the round, for a node that believes that it leads. It
// waits until the node has applied its commit index, and returns its term, or 0 if it does not lead
// or the wait fails. The state is linearizable only if a later AwaitReadIndex succeeds in that term.
func (r *Reader) AwaitOwnCommits(ctx context.Context) (term uint64) {
	claim, ok := r.claimCommit()
	if !ok || r.AwaitIndex(ctx, claim.index) != nil {
		return 0
	}
	return claim.term
}

// confirmLeadership returns the next round of this leader, once it has a result.
func (r *Reader) confirmLeadership() *Round {
	round := r.QuorumRounds.Join()
	<-round.done // also closed when the node stops
	return round
}

// HandleTermRequest returns this node's response to a request for its term. raft shows a new term only
// once it is on the disk, and votes after that. So a node that has voted for another leader never
// reports the earlier term again.
func (r *Reader) HandleTermRequest(string) peer.ReadIndexResponse {
	return peer.ReadIndexResponse{OK: true, Term: r.Replica.Raft.CurrentTerm()}
}

// HandleIndexRequest returns the leader's response to a follower's request for the read index. If the
// follower is a majority together with the leader, its check of its own term in follower.attempt
// completes the proof that leader.Run needs. So the leader responds immediately. Otherwise it responds
// after a round.
func (r *Reader) HandleIndexRequest(member string) peer.ReadIndexResponse {
	if c, ok := r.claimCommit(); ok && c.needed <= 1 && slices.Contains(c.voters, member) {
		return peer.ReadIndexResponse{OK: true, Term: c.term, Index: c.index}
	}
	round := r.confirmLeadership()
	return peer.ReadIndexResponse{OK: round.Err == nil, Term: round.Term, Index: round.Index}
}
