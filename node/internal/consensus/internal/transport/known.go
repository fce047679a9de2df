package transport

import "github.com/hashicorp/raft"

// A leader that gets no response to an append sends it again, although the follower may have its
// entries already. If the follower's log starts after an installed snapshot, raft v1.7.3 handles
// such a repetition wrongly:
//
//   - raft rejects an append whose previous entry is the last one of the snapshot, because it
//     searches the entry only in the log.
//   - The leader then sends its snapshot, and raft restores the state and the members of that
//     snapshot, however old it is. This repeats until the leader has a newer snapshot.
//
// The same happens if a new leader replaces the entries that follow the snapshot.
//
// So this file removes known entries from an append, and responds to appends and snapshots that
// contain nothing new.

// respondIfKnown responds to an RPC that has nothing but committed entries, and reports whether it
// did. raft does not see the RPC.
func (t *Transport) respondIfKnown(rpc raft.RPC) bool {
	r := t.cfg.Raft()
	if r == nil || r.State() != raft.Follower {
		return false
	}
	term := r.CurrentTerm()
	applied := r.AppliedIndex()
	switch req := rpc.Command.(type) {
	case *raft.InstallSnapshotRequest:
		if req.Term != term || req.LastLogIndex > applied {
			return false
		}
		respondAfterBody(rpc, &raft.InstallSnapshotResponse{RPCHeader: localHeader, Term: term, Success: true}, nil)
		return true
	case *raft.AppendEntriesRequest:
		if req.Term != term || !t.missingBeforeEnd(r, req.PrevLogEntry) || lastIndexOf(req) > applied {
			return false
		}
		// Each later leader has all entries that are committed here (Raft, figure 3: Leader
		// Completeness).
		rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: localHeader, Term: term, LastLog: r.LastIndex(), Success: true}, nil)
		return true
	}
	return false
}

// dropKnownEntries removes the applied entries from an append whose previous entry is applied, but not
// in the log. The append then names no previous entry, so raft searches none. Each later leader has
// all entries that are committed here (Raft, figure 3: Leader Completeness), and raft rejects the
// append of an earlier one.
func (t *Transport) dropKnownEntries(a *raft.AppendEntriesRequest) {
	r := t.cfg.Raft()
	if r == nil {
		return
	}
	applied := r.AppliedIndex()
	if a.PrevLogEntry > applied || !t.missingBeforeEnd(r, a.PrevLogEntry) {
		return
	}
	known := min(applied, lastIndexOf(a)) - a.PrevLogEntry
	a.Entries = a.Entries[known:]
	a.PrevLogEntry = 0
	a.PrevLogTerm = 0
}

// missingBeforeEnd reports whether this node's log lacks an entry but has later ones.
func (t *Transport) missingBeforeEnd(r *raft.Raft, index uint64) bool {
	return index > 0 && index < r.LastIndex() && t.cfg.Log.GetLog(index, new(raft.Log)) != nil
}
