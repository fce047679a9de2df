package transport

import "github.com/hashicorp/raft"

// A commitHint is a commit index that this follower fetched from the leader (see package
// readindex). Without hints, raft only learns the commit index from the next append, which can take
// a while if there are no more writes.
type commitHint struct {
	leader      raft.ServerID
	term, index uint64
}

// HintCommitIndex tells raft that the given leader has committed index. If another hint is already
// queued, the one with the higher index is kept.
func (t *Transport) HintCommitIndex(leader raft.ServerID, term, index uint64) {
	if index <= t.cfg.Raft().AppliedIndex() {
		return
	}

	h := commitHint{leader, term, index}
	for {
		select {
		case t.hints <- h:
			return
		case other := <-t.hints:
			if other.index > h.index {
				h = other
			}
		}
	}
}

// An acceptedAppend records the leader's term and the last index of an append that was handed to
// raft.
type acceptedAppend struct{ term, index uint64 }

// hintToAppend converts a hint into an equivalent empty append. It returns false if raft doesn't
// need the hint or is following a different leader.
//
// This is safe because the leader could have sent the same append. It only reports indexes from its
// own term, so the entry at h.index has term h.term, and raft verifies that our entry matches
// before committing it.
func (t *Transport) hintToAppend(h commitHint) (raft.RPC, bool) {
	r := t.cfg.Raft()
	if r == nil || r.State() != raft.Follower || r.CurrentTerm() != h.term || r.CommitIndex() >= h.index {
		return raft.RPC{}, false
	}

	addr, id := r.LeaderWithID()
	lastIndex := r.LastIndex()
	if t.lastAppended.term == h.term {
		lastIndex = max(lastIndex, t.lastAppended.index) // raft may still be writing this entry
	}
	if id != h.leader || lastIndex < h.index {
		return raft.RPC{}, false
	}

	return raft.RPC{
		Command: &raft.AppendEntriesRequest{
			RPCHeader:         raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(addr)},
			Term:              h.term,
			PrevLogEntry:      h.index,
			PrevLogTerm:       h.term,
			LeaderCommitIndex: h.index,
		},
		RespChan: make(chan raft.RPCResponse, 1), // the response is discarded
	}, true
}
