package transport

import (
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// A voter may support an election and then acknowledge a message from the old leader before the vote request
// arrives. That leader's lease relies on the acknowledgement, so the vote is delayed until the lease has expired.

// support records the last time that this node supported an election.
type support struct {
	term       uint64 // the latest term that this node or the candidate was known to have reached
	at         time.Time
	waitsUntil time.Time // see PeerProgress.Announced
}

// NoteSupport records that this node now supports a candidate whose last entry is from lastLogTerm.
func (t *Transport) NoteSupport(lastLogTerm uint64) {
	term := max(t.cfg.Raft().CurrentTerm(), lastLogTerm)
	_, waitsUntil := t.cfg.PeerProgress.Announced()
	t.support.Store(&support{term, clock.Now(), waitsUntil})
}

// delayVote returns a vote request whose response waits for the leader timeouts that were announced after
// this node's support. Support does not count if it is old, or if the candidate has entries from a later
// leader, because the vote may then be for a transfer.
func (t *Transport) delayVote(rpc raft.RPC, req *raft.RequestVoteRequest) raft.RPC {
	s := t.support.Load()
	if s == nil || req.LastLogTerm > s.term || time.Since(s.at) > 2*t.cfg.HeartbeatTimeout {
		return rpc
	}
	t.pendingVotes.Add(1)
	responses := make(chan raft.RPCResponse, 1)
	t.wg.Go(func() {
		defer t.pendingVotes.Add(-1)
		select {
		case resp := <-responses: // raft has the next term now, so the old leader announces nothing more
			clock.Sleep(t.ctx, t.delayAfter(s))
			rpc.Respond(resp.Response, resp.Error)
		case <-t.ctx.Done():
		}
	})
	return raft.RPC{Command: rpc.Command, RespChan: responses}
}

// IsDelayingVote reports whether a vote is waiting for the old leader's lease to expire.
func (t *Transport) IsDelayingVote() bool {
	return t.pendingVotes.Load() > 0 && t.delayAfter(t.support.Load()) > 0
}

// delayAfter returns the time left of the leader timeouts that were announced after s.
func (t *Transport) delayAfter(s *support) time.Duration {
	if _, waitsUntil := t.cfg.PeerProgress.Announced(); waitsUntil.After(s.waitsUntil) {
		return time.Until(waitsUntil)
	}
	return 0
}
