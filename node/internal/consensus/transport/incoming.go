package transport

import (
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/hashicorp/raft"
)

// forward passes RPCs to raft, one at a time. An append counts as received when raft accepts it. A raft that waits for its
// disk accepts none.
func (t *Transport) forward() {
	var hint CommitHint // the newest one
	var last appended   // the end of the last append that raft took
	for {
		select {
		case rpc := <-t.NetworkTransport.Consumer():
			if !t.accepts(rpc) || t.answerKnown(rpc) || t.lacksRoom(rpc) || t.takeOver(rpc) {
				continue
			}
			if rpc.Reader != nil {
				t.install(rpc)
				continue
			}
			t.voteByLogAlone(rpc)
			a, appends := rpc.Command.(*raft.AppendEntriesRequest)
			if !appends {
				t.deliver(rpc)
				continue
			}
			if a.Term == hint.Term {
				a.LeaderCommitIndex = max(a.LeaderCommitIndex, hint.Index) // boundCommit then limits it
			}
			t.dropKnownEntries(a)
			commit := boundCommit(a)
			if t.deliver(rpc) {
				t.Contact.noteAppend(a.Term, commit, clock.Now())
				last = appended{a.Term, a.PrevLogEntry + uint64(len(a.Entries))}
				if len(a.Entries) > 0 {
					replace(t.Received, last.index)
				}
			}
		case hint = <-t.hints:
			if rpc, ok := t.asAppend(hint, last); ok {
				t.deliver(rpc)
			}
		case <-t.closed:
			return
		}
	}
}

// lacksRoom rejects an append with entries if the disk has no room for them, and reports whether it did. The leader will send the
// entries again.
func (t *Transport) lacksRoom(rpc raft.RPC) bool {
	a, appends := rpc.Command.(*raft.AppendEntriesRequest)
	if !appends || len(a.Entries) == 0 || !t.Log.LacksRoom() {
		return false
	}
	rpc.Respond(nil, storage.ErrNoRoom)
	return true
}

// boundCommit limits the commit index of an append to the last entry that the append verifies, and returns the original
// commit index. If the leader's commit index is higher, raft v1.7.3 commits all entries of its own log instead (Raft, figure
// 2: AppendEntries, step 5). A node that returns with an entry that no other node has would then execute that entry.
func boundCommit(a *raft.AppendEntriesRequest) (commit uint64) {
	commit = a.LeaderCommitIndex
	a.LeaderCommitIndex = min(commit, a.PrevLogEntry+uint64(len(a.Entries)))
	return commit
}

// SetHeartbeatHandler implements raft.Transport. handle bypasses raft's main loop, which may be waiting for the disk. Two kinds of
// heartbeats must use the main loop nevertheless:
//
//   - Those that change raft's term. If the disk hangs during two elections, raft could otherwise write the later term first and then
//     return to the earlier one, in which it may have voted for another candidate.
//   - All heartbeats, if this node grants leases. A node that accepts a heartbeat promises to vote for no other node for a while (see
//     Contact.LeaseUntil). Outside its main loop, raft could accept a heartbeat while it votes for another candidate.
func (t *Transport) SetHeartbeatHandler(handle func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		if !t.accepts(rpc) {
			return
		}
		if !t.GrantsLeases && t.changesNothing(rpc.Command.(*raft.AppendEntriesRequest).Term) {
			handle(rpc)
			return
		}
		t.deliver(rpc)
	})
}

// diskCheckPause is the time between two checks of the disk while an RPC waits for raft.
const diskCheckPause = 20 * time.Millisecond

// deliver waits until raft accepts an RPC, and reports whether it did. While the disk hangs, deliver answers the RPC with an
// error. Otherwise, the requests of callers that have timed out would accumulate here, each with a connection. Once the disk
// has failed, raft gets no RPC.
func (t *Transport) deliver(rpc raft.RPC) bool {
	for err := t.Disk.Failure(); ; err = t.Disk.Check() {
		if err != nil {
			answerAfterBody(rpc, nil, err)
			return false
		}
		select {
		case t.RPCs <- rpc:
			return true
		case <-t.closed:
			return false
		case <-time.After(diskCheckPause):
		}
	}
}

// changesNothing reports whether raft can accept a heartbeat of this term without writing to the disk.
func (t *Transport) changesNothing(term uint64) bool {
	r := t.raft.Load()
	now := r.CurrentTerm()
	return term < now || (term == now && r.State() == raft.Follower)
}

// Consumer implements raft.Transport.
func (t *Transport) Consumer() <-chan raft.RPC { return t.RPCs }
