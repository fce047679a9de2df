package transport

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

// A leader has admitted a learner, and the next leader has removed that entry from its log. raft's
// replication to the learner may still run then, but the learner must get no entries.
func TestDeposedLeaderSendsNothingToAForgottenLearner(t *testing.T) {
	t.Parallel()
	deposed := startFollower(t)
	deposed.send(1, 1, 2, entry(2, 2, "of the next leader"))
	learner := startFollower(t)
	req := &raft.AppendEntriesRequest{
		RPCHeader: deposed.header(), Term: 1, PrevLogEntry: 1, PrevLogTerm: 1, Entries: []*raft.Log{entry(2, 1, "of the old term")},
	}
	err := deposed.trans.AppendEntries("learner", learner.addr, req, new(raft.AppendEntriesResponse))
	if !errors.Is(err, raft.ErrLeadershipLost) {
		t.Errorf("the append ended with %v, want %v", err, raft.ErrLeadershipLost)
	}
}
