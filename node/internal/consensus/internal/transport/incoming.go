package transport

import (
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/hashicorp/raft"
)

// dispatch passes RPCs and hints to raft, one at a time, until the transport closes.
func (t *Transport) dispatch() {
	for {
		select {
		case rpc := <-t.NetworkTransport.Consumer():
			t.handle(rpc)
		case t.hint = <-t.hints:
			if rpc, ok := t.asAppend(t.hint); ok {
				t.deliver(rpc)
			}
		case <-t.ctx.Done():
			return
		}
	}
}

// handle responds to an RPC itself, or passes it to raft.
func (t *Transport) handle(rpc raft.RPC) {
	if !t.accepts(rpc) {
		return
	}
	switch req := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		t.handleAppend(rpc, req)
	case *raft.InstallSnapshotRequest:
		t.handleSnapshot(rpc, req)
	case *raft.TimeoutNowRequest:
		rpc.Respond(&raft.TimeoutNowResponse{}, t.takeOver(req))
	case *raft.RequestVoteRequest:
		t.noteAsked(req)
		t.voteByLogAlone(&req.RPCHeader)
		t.deliver(t.delayVote(rpc, req))
	}
}

// handleAppend passes an append to raft. It counts as received only when raft accepts it, which a
// raft that waits for its disk does not.
func (t *Transport) handleAppend(rpc raft.RPC, req *raft.AppendEntriesRequest) {
	if len(req.Entries) > 0 && t.cfg.Log.LacksRoom() { // the leader will send the entries again
		refuse(rpc, storage.ErrNoRoom)
		return
	}
	if req.Term == t.hint.term {
		req.LeaderCommitIndex = max(req.LeaderCommitIndex, t.hint.index)
	}
	commit := boundCommit(req)
	last := lastIndexOf(req)
	t.dropKnownEntries(req)
	if !t.deliver(rpc) {
		return
	}
	t.cfg.PeerProgress.noteReceived(req.Term, commit, clock.Now())
	t.lastAppended = appended{req.Term, last}
	if len(req.Entries) > 0 {
		select {
		case <-t.ReceivedIndex: // an older index that was not read
		default:
		}
		t.ReceivedIndex <- t.lastAppended.index // does not block, since there is no other sender
	}
}

// boundCommit limits the commit index of an append to the last entry that the append verifies, and
// returns the original commit index. If the leader's commit index is higher, raft v1.7.3 commits
// all entries of its own log instead (Raft, figure 2: AppendEntries, step 5). A node that returns
// with an entry that no other node has would then execute that entry.
func boundCommit(a *raft.AppendEntriesRequest) (commit uint64) {
	commit = a.LeaderCommitIndex
	a.LeaderCommitIndex = min(commit, lastIndexOf(a))
	return commit
}

// SetHeartbeatHandler implements raft.Transport. handle bypasses raft's main loop, which may be
// waiting for the disk. A heartbeat that changes raft's term must use the main loop nevertheless.
// If the disk is stalled during two elections, raft could otherwise write the later term first. It would
// then return to the earlier one, in which it may have voted for another candidate.
func (t *Transport) SetHeartbeatHandler(handle func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		if !t.accepts(rpc) {
			return
		}
		if t.changesNothing(rpc.Command.(*raft.AppendEntriesRequest).Term) {
			t.handleHeartbeat(rpc, handle)
			return
		}
		t.deliver(rpc)
	})
}

// handleHeartbeat passes a heartbeat to handle, and adds to the response whether raft's main loop is
// waiting for the state machine. During a long replay it answers no appends, and the leader would
// otherwise conclude that the network drops them (losses.go).
func (t *Transport) handleHeartbeat(rpc raft.RPC, handle func(raft.RPC)) {
	response := make(chan raft.RPCResponse, 1)
	handle(raft.RPC{Command: rpc.Command, RespChan: response})
	if len(response) == 0 { // raft has shut down
		return
	}
	result := <-response
	if resp, ok := result.Response.(*raft.AppendEntriesResponse); ok {
		r := t.cfg.Raft()
		resp.NoRetryBackoff = r.CommitIndex() > r.AppliedIndex()
	}
	rpc.RespChan <- result
}

// isReplaying reports whether handleHeartbeat has marked a response. The mark is a field that raft
// ignores in the response to a heartbeat.
func isReplaying(heartbeat *raft.AppendEntriesResponse) bool { return heartbeat.NoRetryBackoff }

// diskCheckInterval is the time between two checks of the disk while an RPC waits for raft.
const diskCheckInterval = 20 * time.Millisecond

// deliver waits until raft accepts an RPC, and reports whether it did. If raft did not, deliver
// responds with the error of send.
func (t *Transport) deliver(rpc raft.RPC) bool {
	if err := t.send(rpc); err != nil {
		refuse(rpc, err)
		return false
	}
	return true
}

// send blocks until raft accepts an RPC. It returns an error once the transport is closed, and while
// the disk is stalled: otherwise, the requests of callers that have timed out would accumulate here, each
// with a connection. Once the disk has failed, raft gets no RPC.
func (t *Transport) send(rpc raft.RPC) error {
	for err := t.cfg.Gate.Failure(); ; err = t.cfg.Gate.Check() {
		if err != nil {
			return err
		}
		select {
		case t.RPCs <- rpc:
			return nil
		case <-t.ctx.Done():
			return raft.ErrTransportShutdown
		case <-time.After(diskCheckInterval):
		}
	}
}

// changesNothing reports whether raft can accept a heartbeat of this term without writing to the
// disk.
func (t *Transport) changesNothing(term uint64) bool {
	r := t.cfg.Raft()
	current := r.CurrentTerm()
	return term < current || (term == current && r.State() == raft.Follower)
}

// Consumer implements raft.Transport.
func (t *Transport) Consumer() <-chan raft.RPC { return t.RPCs }
