package transport

import (
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// raft's replication goroutines can still be running after a new leader has modified this node's
// log. Nothing they send may reach a peer, or a learner whose admission entry was overwritten would
// think that it had been removed.
func TestDeposedLeaderSendsNothing(t *testing.T) {
	t.Parallel()
	deposed := startFollower(t)
	deposed.send(1, 1, 2, entry(2, 2, "new"))
	trans := deposed.trans
	peer := startFollower(t)
	pipeline, err := trans.AppendEntriesPipeline("learner", peer.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer pipeline.Close()

	entries := &raft.AppendEntriesRequest{
		RPCHeader: deposed.header(), Term: 1, PrevLogEntry: 1, PrevLogTerm: 1, Entries: []*raft.Log{entry(2, 1, "old")},
	}
	snapshot := &raft.InstallSnapshotRequest{RPCHeader: deposed.header(), Term: 1}
	results := make(map[string]error)
	results["AppendEntries"] = trans.AppendEntries("learner", peer.addr, entries, new(raft.AppendEntriesResponse))
	_, results["pipelined AppendEntries"] = pipeline.AppendEntries(entries, new(raft.AppendEntriesResponse))
	results["InstallSnapshot"] = trans.InstallSnapshot(
		"learner", peer.addr, snapshot, new(raft.InstallSnapshotResponse), strings.NewReader(""))

	for name, err := range results {
		if !errors.Is(err, raft.ErrLeadershipLost) {
			t.Errorf("%s on a deposed leader returned %v, want %v", name, err, raft.ErrLeadershipLost)
		}
	}
}
