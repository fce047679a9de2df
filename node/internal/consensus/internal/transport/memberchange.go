package transport

import (
	"errors"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/replica"
	"github.com/hashicorp/raft"
)

// errWithheld ends the replication to a member that is being removed: see membership.Withhold.
var errWithheld = errors.New("the entry that removes the member is not committed yet")

// withhold returns the entries before the one that removes the member, which must not get that
// entry yet: see membership.Withhold.
func withhold(to raft.ServerID, entries []*raft.Log, commit uint64) ([]*raft.Log, error) {
	if !slices.ContainsFunc(entries, func(e *raft.Log) bool { return e.Type == raft.LogConfiguration }) {
		return entries, nil
	}
	lists := make([]membership.Configuration, len(entries))
	for i, e := range entries {
		if e.Type == raft.LogConfiguration {
			lists[i] = replica.ServersOf(raft.DecodeConfiguration(e.Data))
		}
	}
	n := membership.Withhold(string(to), commit, entries[0].Index, lists)
	if n == 0 {
		return nil, errWithheld
	}
	return entries[:n], nil
}

// admissionPoll is the time between two checks of the commit index in awaitAdmission. raft does not
// announce its changes.
const admissionPoll = 5 * time.Millisecond

// awaitAdmission delays the first append to a learner until the entry that admits it is committed, or
// this node stops leading. It returns an error if the transport closes.
//
// The next leader may lack that entry. A node with an empty log then asks to join again, but a node with
// entries assumes that it was removed. No commit needs a learner, so the wait ends.
func (t *Transport) awaitAdmission(peer raft.ServerID, term uint64) error {
	r := t.cfg.Raft()
	if matched, _ := t.cfg.PeerProgress.Matched(peer, term); r == nil || matched > 0 {
		return nil
	}
	isLearner := func(s raft.Server) bool { return s.ID == peer && s.Suffrage != raft.Voter }
	if !slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, isLearner) {
		return nil
	}
	for last := r.LastIndex(); r.CommitIndex() < last && t.checkLeadership(term) == nil; {
		if !clock.Sleep(t.ctx, admissionPoll) {
			return raft.ErrTransportShutdown
		}
	}
	return nil
}

// voteByLogAlone makes raft decide about a vote by the term and the log alone, as in Ongaro's
// thesis (4.1). raft itself rejects a candidate that is not a voter by its own list of members, but
// that list may be outdated. Example: a leader dies after it has promoted a learner, and only the
// learner has the entry about that. Then the learner must be elected, because its log is the
// longest. The handshake of the connection has already shown that the candidate is a member.
//
// So voteByLogAlone replaces the candidate's ID by that of any voter that raft knows.
func (t *Transport) voteByLogAlone(header *raft.RPCHeader) {
	for _, s := range t.cfg.Raft().GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter { // raft stores header.Addr with the vote, and not the ID
			header.ID = []byte(s.ID)
			return
		}
	}
}
