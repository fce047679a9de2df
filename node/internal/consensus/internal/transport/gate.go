package transport

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// accepts reports whether an RPC may be passed to raft. Otherwise, accepts responds to it with an
// error.
func (t *Transport) accepts(rpc raft.RPC) bool {
	p := t.localState()
	err := p.check(rpc.Command)
	if err == nil {
		t.noteLeader(rpc.Command, p.term)
		return true
	}
	from := "" // the message may have no header
	if m, ok := rpc.Command.(raft.WithRPCHeader); ok {
		from = t.cfg.MemberName(raft.ServerID(m.GetRPCHeader().ID))
	}
	if errors.Is(err, ErrConflict) {
		t.cfg.OnConflict(fmt.Errorf("%w (the leader is %s, and this node is in term %d)", err, from, p.term))
	}
	if req, isAppend := rpc.Command.(*raft.AppendEntriesRequest); isAppend && errors.Is(err, errStaleLeader) {
		t.staleLeader.Store(leadership{raft.ServerID(req.ID), req.Term})
	}
	t.cfg.Logger.Warn("message rejected", zap.String("from", from), zap.Uint64("term", p.term), zap.Error(err))
	t.cfg.PeerProgress.noteRejected(err)
	refuse(rpc, err)
	return false
}

// localState returns the present state of this node, for checks.
func (t *Transport) localState() localState {
	p := localState{self: t.cfg.Self, log: t.cfg.Log, entry: &t.entry}
	p.staleLeader, _ = t.staleLeader.Load().(leadership)
	if r := t.cfg.Raft(); r != nil {
		// The term comes after what is committed, so that no leader of that term can lack any of it.
		p.commit = r.CommitIndex()
		p.snapshot.index, p.snapshot.term = t.cfg.Log.SnapshotEnd()
		p.commit = max(p.commit, p.snapshot.index) // raft's commit index is 0 after a start
		// The term comes before the leader, because raft clears its leader before it changes the term.
		p.term = r.CurrentTerm()
		p.leader = t.leaderOf(r, p.term)
		p.last = r.LastIndex()
	}
	return p
}

// leadership is a leader with its term.
type leadership struct {
	leader raft.ServerID
	term   uint64
}

// noteLeader records the sender and the leader timeout of a message that only leaders send, unless its term
// has ended.
func (t *Transport) noteLeader(message any, currentTerm uint64) {
	var sender leadership
	timeout := t.cfg.HeartbeatTimeout
	switch req := message.(type) {
	case *raft.AppendEntriesRequest:
		sender = leadership{raft.ServerID(req.ID), req.Term}
		timeout = t.announcedIn(req)
	case *raft.InstallSnapshotRequest:
		sender = leadership{raft.ServerID(req.ID), req.Term}
	default:
		return
	}
	if sender.term >= currentTerm {
		t.lastLeader.Store(sender)
		t.cfg.PeerProgress.noteAnnounced(timeout)
	}
}

// leaderOf returns the leader that raft names, or "" unless that node is known to lead in this term.
// raft v1.7.3 handles heartbeats while its main loop writes the next term to the disk. After such a
// heartbeat, it names the old leader in the new term, until it gets a message of the new one.
func (t *Transport) leaderOf(r *raft.Raft, term uint64) raft.ServerID {
	_, leader := r.LeaderWithID()
	if leader != t.cfg.Self && t.lastLeader.Load() != (leadership{leader, term}) {
		return ""
	}
	return leader
}

// checkResponse returns err, or an error if the term in a peer's response cannot be right. raft
// would adopt that term.
func (t *Transport) checkResponse(from raft.ServerID, sentTerm, responseTerm uint64, err error) error {
	if err != nil {
		return err
	}
	err = checkTerm(sentTerm, responseTerm)
	if err != nil {
		t.cfg.Logger.Warn("response rejected",
			zap.String("from", t.cfg.MemberName(from)), zap.Uint64("term", sentTerm), zap.Error(err))
	}
	return err
}

// respondAfterBody responds to an RPC that is not passed to raft. If a snapshot follows the
// request, respondAfterBody first reads it to its end in the background. Otherwise, raft would read
// the rest of the snapshot as messages.
func respondAfterBody(rpc raft.RPC, response any, err error) {
	if rpc.Reader == nil {
		rpc.Respond(response, err)
		return
	}
	go func() {
		_, readErr := io.Copy(io.Discard, rpc.Reader)
		rpc.Respond(response, cmp.Or(err, readErr))
	}()
}
