package transport

import (
	"errors"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/raftstate"
	"github.com/hashicorp/raft"
)

// errWithheld stops replication to a member that is being removed; see membership.Withhold.
var errWithheld = errors.New("the entry that removes the member is not committed yet")

// withhold truncates entries just before any uncommitted entry that removes the recipient from the
// cluster. See membership.Withhold for why.
func withhold(to raft.ServerID, entries []*raft.Log, commit uint64) ([]*raft.Log, error) {
	if !slices.ContainsFunc(entries, func(e *raft.Log) bool { return e.Type == raft.LogConfiguration }) {
		return entries, nil
	}

	configs := make([]membership.Configuration, len(entries))
	for i, e := range entries {
		if e.Type == raft.LogConfiguration {
			configs[i] = raftstate.ParseConfiguration(raft.DecodeConfiguration(e.Data))
		}
	}

	n := membership.Withhold(string(to), commit, entries[0].Index, configs)
	if n == 0 {
		return nil, errWithheld
	}
	return entries[:n], nil
}

// admissionPollInterval is how often awaitAdmission checks the commit index. We have to poll
// because raft doesn't signal when it changes.
const admissionPollInterval = 5 * time.Millisecond

// awaitAdmission delays the first append to a learner until the entry that adds it has been
// committed or this node steps down. It returns an error if the transport is closed.
//
// The next leader might not have an uncommitted entry. If so, a node with an empty log simply asks
// to join again, but one with entries would assume that it had been removed. Waiting can't
// deadlock, because commits never depend on a learner.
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
		if !clock.Sleep(t.ctx, admissionPollInterval) {
			return raft.ErrTransportShutdown
		}
	}
	return nil
}

// bypassVoterCheck makes raft decide a vote on term and log alone, as in section 4.1 of Ongaro's
// thesis. It does so by replacing the candidate's ID with the ID of an arbitrary known voter. The
// connection handshake has already established that the candidate is a member.
//
// raft normally rejects a candidate that is not a voter in its own configuration, but that
// configuration may be out of date. Suppose that the leader dies just after promoting a learner,
// and only the learner has received the entry. The learner now has the longest log, so it has to be
// elected.
func (t *Transport) bypassVoterCheck(header *raft.RPCHeader) {
	for _, s := range t.cfg.Raft().GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter { // safe because raft records votes by header.Addr, not by ID
			header.ID = []byte(s.ID)
			return
		}
	}
}
