package readindex

import (
	"errors"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/hashicorp/raft"
)

// follower obtains the read index from the leader on behalf of local reads. It bypasses the network
// if this node is the leader.
type follower struct {
	reader *Reader
	client *peer.ReadIndexClient

	mu        sync.Mutex
	requestID uint64                      // id of the current or most recent request
	response  chan peer.ReadIndexResponse // receives the response to that request
}

// Bounds for the exponential backoff after a failed attempt.
const (
	minBackoff = time.Millisecond
	maxBackoff = 20 * time.Millisecond
)

// run performs one round by fetching the read index from the leader, which may be this node. It
// retries across leader changes until the read times out, but fails immediately if the leader is
// unreachable.
func (f *follower) run(round *Round) {
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		round.Err = f.attempt(round)
		if round.Err == nil || errors.Is(round.Err, outcome.ErrLeaderUnreachable) || round.expired() {
			return
		}
		if !clock.Sleep(f.reader.Ctx, backoff) {
			round.Err = outcome.ErrClosed
			return
		}
	}
}

// attempt fetches the read index from the current leader and stores it in round.
func (f *follower) attempt(round *Round) error {
	r := f.reader
	if r.Replica.Raft.State() == raft.Leader {
		confirmed := r.confirmLeadership()
		round.Index = confirmed.Index
		round.Term = confirmed.Term
		return confirmed.Err
	}

	leader, ok := r.Replica.OtherLeader()
	if !ok {
		return errNotConfirmed
	}
	resp, err := f.requestIndex(leader, round)
	if err != nil {
		return err
	}

	// If our term is newer, we may have voted for another leader; see HandleIndexRequest.
	if !resp.OK || r.Replica.Raft.CurrentTerm() > resp.Term {
		return errNotConfirmed
	}
	// Our entry at that index may come from a divergent history. We can't tell until we receive an
	// append from this leader; see transport.ErrConflict.
	if resp.Index <= r.Replica.Raft.LastIndex() && r.PeerProgress.LastAppend().Term < resp.Term {
		return errNotConfirmed
	}

	round.Index = resp.Index
	round.Term = resp.Term
	r.Transport.HintCommitIndex(leader, resp.Term, resp.Index)
	return nil
}

// requestIndex resends its request until the leader responds, loses leadership or becomes
// unreachable.
func (f *follower) requestIndex(leader raft.ServerID, round *Round) (zero peer.ReadIndexResponse, err error) {
	r := f.reader
	response := make(chan peer.ReadIndexResponse, 1)
	f.mu.Lock()
	f.requestID++
	requestID := f.requestID
	f.response = response
	f.mu.Unlock()

	f.client.CloseAllExcept(string(leader))
	for {
		if err := r.CheckLeaderReachable(); err != nil {
			return zero, err
		}

		f.client.Send(string(leader), requestID)
		select {
		case resp := <-response:
			return resp, nil
		case <-r.Ctx.Done():
			return zero, errNotConfirmed
		case <-time.After(resendInterval):
		}

		if r.Replica.Leader() != leader || round.expired() {
			return zero, errNotConfirmed
		}
	}
}

// handleResponse delivers the leader's response to requestIndex. Responses to earlier requests are
// dropped.
func (f *follower) handleResponse(_ string, resp peer.ReadIndexResponse) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if resp.Number == f.requestID && len(f.response) == 0 {
		f.response <- resp
	}
}
