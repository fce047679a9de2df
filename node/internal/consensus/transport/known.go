package transport

import "github.com/hashicorp/raft"

// A leader that gets no answer to an append sends it again, although the follower may have its entries already. If the
// follower's log starts after an installed snapshot, raft v1.7.3 handles such a repetition wrongly:
//
//   - raft rejects an append whose previous entry is the last one of the snapshot, because it searches the entry only in the log.
//   - The leader then sends its snapshot, and raft restores the state and the members of that snapshot, however old it is. This
//     repeats until the leader has a newer snapshot.
//
// So this file removes known entries from an append, and answers appends and snapshots that contain nothing new.

// answerKnown answers an RPC that has nothing but committed entries, and reports whether it did. raft does not see the RPC.
func (t *Transport) answerKnown(rpc raft.RPC) bool {
	r := t.raft.Load()
	if r == nil || r.State() != raft.Follower {
		return false
	}
	term, applied := r.CurrentTerm(), r.AppliedIndex()
	switch q := rpc.Command.(type) {
	case *raft.InstallSnapshotRequest:
		if q.Term != term || q.LastLogIndex > applied {
			return false
		}
		answerAfterBody(rpc, &raft.InstallSnapshotResponse{RPCHeader: localHeader, Term: term, Success: true}, nil)
		return true
	case *raft.AppendEntriesRequest:
		if q.Term != term || !t.missingBeforeEnd(r, q.PrevLogEntry) || q.PrevLogEntry+uint64(len(q.Entries)) > applied {
			return false
		}
		// Each later leader has all entries that are committed here (Raft, figure 3: Leader Completeness).
		rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: localHeader, Term: term, LastLog: r.LastIndex(), Success: true}, nil)
		return true
	}
	return false
}

// dropKnownEntries removes the entries that this node's log has from the start of an append. If two logs have an entry with
// the same index and term, they are equal up to that entry (Raft, figure 3: Log Matching).
func (t *Transport) dropKnownEntries(a *raft.AppendEntriesRequest) {
	r := t.raft.Load()
	if r == nil || !t.missingBeforeEnd(r, a.PrevLogEntry) {
		return
	}
	for i := len(a.Entries) - 1; i >= 0; i-- {
		var here raft.Log
		if e := a.Entries[i]; t.Log.GetLog(e.Index, &here) == nil && here.Term == e.Term {
			a.PrevLogEntry, a.PrevLogTerm, a.Entries = e.Index, e.Term, a.Entries[i+1:]
			return
		}
	}
}

// missingBeforeEnd reports whether this node's log lacks an entry but has later ones.
func (t *Transport) missingBeforeEnd(r *raft.Raft, index uint64) bool {
	if index == 0 || index >= r.LastIndex() {
		return false
	}
	var l raft.Log
	return t.Log.GetLog(index, &l) != nil
}
