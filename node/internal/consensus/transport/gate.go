package transport

import (
	"io"

	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// accepts reports whether an RPC may be passed to raft. Otherwise, accepts answers it with an error.
func (t *Transport) accepts(rpc raft.RPC) bool {
	p := t.position()
	err := p.check(rpc.Command)
	if err == nil {
		return true
	}
	from := "" // the message may have no header
	if m, ok := rpc.Command.(raft.WithRPCHeader); ok {
		from = t.MemberName(raft.ServerID(m.GetRPCHeader().ID))
	}
	t.Logger.Warn("message rejected", zap.String("from", from), zap.Uint64("term", p.term), zap.Error(err))
	t.Contact.noteRejected(err)
	answerAfterBody(rpc, nil, err)
	return false
}

// position returns the present state of this node, for checks.
func (t *Transport) position() position {
	p := position{self: t.Self, log: t.Log, entry: &t.entry}
	if r := t.raft.Load(); r != nil {
		// The term comes first, because raft clears its leader before it changes the term.
		p.term = r.CurrentTerm()
		_, p.leader = r.LeaderWithID()
		p.commit = r.CommitIndex()
	}
	return p
}

// checkAnswer returns err, or an error if the term in a peer's answer cannot be right. raft would adopt that term. sent is
// the term of the message that the peer answered.
func (t *Transport) checkAnswer(from raft.ServerID, sent, answered uint64, err error) error {
	if err == nil {
		if err = checkTerm(sent, answered); err != nil {
			t.Logger.Warn("answer rejected", zap.String("from", t.MemberName(from)), zap.Uint64("term", sent), zap.Error(err))
		}
	}
	return err
}

// answerAfterBody answers an RPC that is not passed to raft. If a snapshot follows the request, answerAfterBody first reads
// it to its end in the background. Otherwise, raft would read the rest of the snapshot as messages.
func answerAfterBody(rpc raft.RPC, answer any, err error) {
	if rpc.Reader == nil {
		rpc.Respond(answer, err)
		return
	}
	go func() {
		_, broke := io.Copy(io.Discard, rpc.Reader)
		if err == nil {
			err = broke
		}
		rpc.Respond(answer, err)
	}()
}
