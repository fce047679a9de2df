package transport

import (
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// raft's replication may still run after the next leader has changed this node's log. What it builds then
// must reach no peer: a learner whose admission was replaced would take itself for a removed member.
func TestDeposedLeaderSendsNothing(t *testing.T) {
	t.Parallel()
	deposed := startFollower(t)
	deposed.send(1, 1, 2, entry(2, 2, "of the next leader"))
	trans := deposed.trans
	peer := startFollower(t)
	pipeline, err := trans.AppendEntriesPipeline("learner", peer.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer pipeline.Close()

	entries := &raft.AppendEntriesRequest{
		RPCHeader: deposed.header(), Term: 1, PrevLogEntry: 1, PrevLogTerm: 1, Entries: []*raft.Log{entry(2, 1, "of the old term")},
	}
	snapshot := &raft.InstallSnapshotRequest{RPCHeader: deposed.header(), Term: 1}
	results := make(map[string]error)
	results["an append"] = trans.AppendEntries("learner", peer.addr, entries, new(raft.AppendEntriesResponse))
	_, results["an append in a pipeline"] = pipeline.AppendEntries(entries, new(raft.AppendEntriesResponse))
	results["a snapshot"] = trans.InstallSnapshot("learner", peer.addr, snapshot, new(raft.InstallSnapshotResponse), strings.NewReader(""))
	for what, err := range results {
		if !errors.Is(err, raft.ErrLeadershipLost) {
			t.Errorf("%s ended with %v, want %v", what, err, raft.ErrLeadershipLost)
		}
	}
}
