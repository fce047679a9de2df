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

// follower gets the read index for reads on this node from the leader. If this node leads, it needs
// no network for that.
type follower struct {
	reader *Reader
	client *peer.ReadIndexClient

	mu       sync.Mutex
	number   uint64                      // of the present request, or of the last one
	response chan peer.ReadIndexResponse // to that request
}

// The pause after a failed attempt begins with minRetryPause and doubles up to maxRetryPause.
const (
	minRetryPause = time.Millisecond
	maxRetryPause = 20 * time.Millisecond
)

// run runs one round: it gets the read index from the leader, on this node or another one. If the
// leader changes in the meantime, run asks the next one, for as long as a read may take. It fails immediately
// if this node cannot connect to the leader.
func (f *follower) run(round *Round) {
	for pause := minRetryPause; ; pause = min(2*pause, maxRetryPause) {
		round.Err = f.attempt(round)
		if round.Err == nil || errors.Is(round.Err, outcome.ErrLeaderUnreachable) || round.isOverdue() {
			return
		}
		if !clock.Sleep(f.reader.Ctx, pause) {
			round.Err = outcome.ErrClosed
			return
		}
	}
}

// attempt gets the read index from the present leader, and stores it in the round.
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
	resp, err := f.ask(leader, round)
	if err != nil {
		return err
	}
	// With a later term, this node may have voted for another leader: see HandleIndexRequest.
	if !resp.OK || r.Replica.Raft.CurrentTerm() > resp.Term {
		return errNotConfirmed
	}
	// The entry that this node has at the index may belong to another history. Only an append of the
	// leader shows that: see transport.ErrConflict.
	if resp.Index <= r.Replica.Raft.LastIndex() && r.PeerProgress.LastAppend().Term < resp.Term {
		return errNotConfirmed
	}
	round.Index = resp.Index
	round.Term = resp.Term
	r.Transport.HintCommitIndex(leader, resp.Term, resp.Index)
	return nil
}

// ask repeats a request until the leader responds, loses its leadership or cannot be reached.
func (f *follower) ask(leader raft.ServerID, round *Round) (none peer.ReadIndexResponse, err error) {
	r := f.reader
	response := make(chan peer.ReadIndexResponse, 1)
	f.mu.Lock()
	f.number++
	number := f.number
	f.response = response
	f.mu.Unlock()
	f.client.Keep(string(leader))
	for {
		if err := r.LeaderUnreachable(); err != nil {
			return none, err
		}
		f.client.Send(string(leader), number)
		select {
		case resp := <-response:
			return resp, nil
		case <-r.Ctx.Done():
			return none, errNotConfirmed
		case <-time.After(resendInterval):
		}
		if r.Replica.Leader() != leader || round.isOverdue() {
			return none, errNotConfirmed
		}
	}
}

// handleResponse passes the leader's response to ask, unless it belongs to an earlier request.
func (f *follower) handleResponse(_ string, resp peer.ReadIndexResponse) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if resp.Number == f.number && len(f.response) == 0 {
		f.response <- resp
	}
}
