package transport

import "github.com/hashicorp/raft"

// CommitHint is a commit index that this follower has requested from the leader (package readindex). raft itself learns the commit
// index only from the leader's next append, which may come late if there are no more writes.
type CommitHint struct {
	Leader raft.ServerID
	Term   uint64
	Index  uint64
}

// Hint passes a commit index to raft. Of two hints that wait, the higher index counts.
func (t *Transport) Hint(h CommitHint) {
	for {
		select {
		case t.hints <- h:
			return
		case other := <-t.hints:
			if other.Index > h.Index {
				h = other
			}
		}
	}
}

// replace puts v into a channel with a buffer for one value, in place of a value that is still there. Only one goroutine may
// send to the channel.
func replace[T any](c chan T, v T) {
	select {
	case <-c:
	default:
	}
	c <- v
}

// appended is the last entry that raft has accepted from the transport, and the term of the leader that sent it.
type appended struct{ term, index uint64 }

// asAppend returns an append without entries that has the same effect as the hint. The leader could have sent this append:
// it reports only indexes of entries of its own term, so the entry at the index has the hint's term. raft checks that this
// node's entry has the same term before it commits. asAppend returns false if raft does not need the hint, or follows
// another leader.
func (t *Transport) asAppend(h CommitHint, last appended) (raft.RPC, bool) {
	r := t.raft.Load()
	if r == nil || r.State() != raft.Follower || r.CurrentTerm() != h.Term || r.CommitIndex() >= h.Index {
		return raft.RPC{}, false
	}
	addr, id := r.LeaderWithID()
	here := r.LastIndex()
	if last.term == h.Term {
		here = max(here, last.index) // raft may still be writing this entry
	}
	if id != h.Leader || here < h.Index {
		return raft.RPC{}, false
	}
	return raft.RPC{
		Command: &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(addr)},
			Term:      h.Term, PrevLogEntry: h.Index, PrevLogTerm: h.Term, LeaderCommitIndex: h.Index,
		},
		RespChan: make(chan raft.RPCResponse, 1), // the response is not needed
	}, true
}
