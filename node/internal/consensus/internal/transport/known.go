package transport

import "github.com/hashicorp/raft"

// raft v1.7.3 mishandles messages that overlap with what a follower already has:
//
//   - It rejects an append whose previous entry is covered by the snapshot, because it only looks for
//     the entry in the log. The leader then sends its snapshot again.
//   - It installs every snapshot. It goes back to an older state, and removes entries after the
//     snapshot that it may have acknowledged.
//   - After it has installed a snapshot, it still takes the last entry of the old log for its last
//     entry, and compares the next append with it (https://github.com/hashicorp/raft/issues/697).
//
// So raft gets only what is new: this file responds to snapshots whose entries the follower has, and
// removes applied entries from an append. storage.Store.GetLog has the rest of the last workaround.

// handleSnapshot passes a snapshot to raft, unless this node has the snapshot's last entry. Then
// it has all earlier ones too, and keeps its log (Raft, figure 13, step 6).
func (t *Transport) handleSnapshot(rpc raft.RPC, req *raft.InstallSnapshotRequest) {
	if err := t.awaitIdleRaft(); err != nil { // the previous message may bring that entry
		refuse(rpc, err)
		return
	}
	r := t.cfg.Raft()
	end := entryID{req.LastLogIndex, req.LastLogTerm}
	isKnown := end.index <= r.AppliedIndex() || findEntry(t.cfg.Log, end) != nil
	if !isKnown {
		t.install(rpc, req)
		return
	}
	// A leader of a later term tries again, after its heartbeat has raised this node's term.
	term := r.CurrentTerm()
	respondAfterBody(rpc, &raft.InstallSnapshotResponse{RPCHeader: localHeader, Term: term, Success: term == req.Term}, nil)
}

// awaitIdleRaft blocks until raft has handled all earlier messages. It returns the errors of send.
// raft takes one message at a time, so it is enough that raft takes an append of term 0, which it ignores.
func (t *Transport) awaitIdleRaft() error {
	ignored := &raft.AppendEntriesRequest{RPCHeader: localHeader}
	return t.send(raft.RPC{Command: ignored, RespChan: make(chan raft.RPCResponse, 1)})
}

// dropKnownEntries removes the applied entries from an append whose previous entry is applied, but not
// in the log. The append then names no previous entry, so raft does not look for one. Each later leader has
// all entries that are committed here (Raft, figure 3: Leader Completeness), and raft rejects the
// append of an earlier one.
func (t *Transport) dropKnownEntries(a *raft.AppendEntriesRequest) {
	r := t.cfg.Raft()
	if r == nil {
		return
	}
	applied := r.AppliedIndex()
	if a.PrevLogEntry == 0 || a.PrevLogEntry > applied {
		return
	}
	if findEntry(t.cfg.Log, entryID{a.PrevLogEntry, a.PrevLogTerm}) != nil {
		return
	}
	known := min(applied, lastIndexOf(a)) - a.PrevLogEntry
	a.Entries = a.Entries[known:]
	a.PrevLogEntry = 0
	a.PrevLogTerm = 0
}
