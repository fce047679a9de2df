package transport

import "github.com/hashicorp/raft"

// commitHint is a commit index that this follower has requested from the leader (package
// readindex). raft itself learns the commit index only from the leader's next append, which may
// come late if there are no more writes.
type commitHint struct {
	leader      raft.ServerID
	term, index uint64
}

// HintCommitIndex tells raft that the leader of a term has committed an index. Of two hints that
// wait, the higher index counts.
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

// appended is the last entry that raft has accepted from the transport, and the term of the leader
// that sent it.
type appended struct{ term, index uint64 }

// asAppend returns an append without entries that has the same effect as the hint. The leader could
// have sent this append: it reports only indexes of entries of its own term, so the entry at the
// index has the hint's term. raft checks that this node's entry has the same term before it
// commits. asAppend returns false if raft does not need the hint, or follows another leader.
func (t *Transport) asAppend(h commitHint) (raft.RPC, bool) {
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
		RespChan: make(chan raft.RPCResponse, 1), // the response is not needed
	}, true
}
