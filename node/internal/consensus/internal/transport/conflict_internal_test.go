package transport

import (
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// Errors cross the network as text, so nodes that run different versions must agree on its start.
func TestStaleLeaderRejectionKeepsItsText(t *testing.T) {
	t.Parallel()
	const onWire = "the member refuses the message: ignoring this leader until a majority accepts its history"
	received := func(cause error) error {
		response := make(chan raft.RPCResponse, 1)
		reject(raft.RPC{RespChan: response}, cause)
		return errors.New((<-response).Error.Error())
	}

	state := newTestState(t)
	uncommittedConflict := &raft.AppendEntriesRequest{
		RPCHeader: headerFrom("b"), Term: 5, PrevLogEntry: 7, PrevLogTerm: 5, Entries: []*raft.Log{entry(8, 5, "other")},
	}
	for _, cause := range []error{errStaleLeader, state.checkHistory(uncommittedConflict)} {
		err := received(cause)
		if !strings.HasPrefix(err.Error(), onWire) {
			t.Errorf("rejection = %q, want prefix %q", err, onWire)
		}
		if !isStaleLeaderError(err) {
			t.Errorf("isStaleLeaderError(%q) = false, want true", err)
		}
	}

	if err := received(ErrConflict); isStaleLeaderError(err) {
		t.Errorf("isStaleLeaderError(%q) = true, want false", err)
	}
}

// A freshly started node must detect a diverged history from a leader's message, with no false
// positives. See newTestState for the contents of its log. In most cases its snapshot ends at index
// 6, term 5.
func TestFollowerDetectsLeaderWithDivergedLog(t *testing.T) {
	t.Parallel()
	appendReq := func(term uint64, previous *raft.Log, entries ...*raft.Log) any {
		req := &raft.AppendEntriesRequest{
			RPCHeader: headerFrom("b"), Term: term, PrevLogEntry: previous.Index, PrevLogTerm: previous.Term, Entries: entries,
		}
		req.LeaderCommitIndex = lastIndexOf(req)
		appendMeta{prevDigest: digest(previous)}.attachTo(req)
		return req
	}
	snapshot := func(term uint64, end entryID) any {
		members := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "b", Address: "b:1"}}})
		return &raft.InstallSnapshotRequest{
			RPCHeader: headerFrom("b"), SnapshotVersion: 1, Term: term,
			LastLogIndex: end.index, LastLogTerm: end.term, Configuration: members,
		}
	}
	usual := entryID{6, 5}
	installed := entryID{20, 5} // the log still contains entries that were never committed

	for name, tt := range map[string]struct {
		snapshot     entryID
		message      any
		wantConflict bool
	}{
		"a later term at the snapshot's end":     {usual, appendReq(6, entry(6, 6, "k")), true},
		"an earlier term at the snapshot's end":  {usual, appendReq(6, entry(6, 2, "k")), true},
		"a later term within the snapshot":       {usual, appendReq(6, entry(2, 2, "k"), entry(3, 6, "k")), true},
		"an earlier term after the snapshot":     {usual, appendReq(6, entry(30, 2, "k")), true},
		"a shorter snapshot from a later term":   {usual, snapshot(6, entryID{3, 6}), true},
		"a longer snapshot from an earlier term": {usual, snapshot(6, entryID{30, 2}), true},
		"previous entry has different contents":  {usual, appendReq(5, entry(8, 5, "other")), true},
		"entry has different contents":           {usual, appendReq(5, entry(7, 5, "k"), entry(8, 5, "other")), true},

		"the same entries":                   {usual, appendReq(5, entry(4, 2, "k"), entry(5, 5, "k"), entry(6, 5, "k")), false},
		"a later term after the snapshot":    {usual, appendReq(6, entry(6, 5, "k"), entry(7, 6, "other")), false},
		"a deposed leader":                   {usual, appendReq(4, entry(5, 3, "other"), entry(6, 4, "other")), false},
		"a deposed leader that has diverged": {usual, appendReq(4, entry(3, 2, "other"), entry(4, 2, "other")), false},
		"a later snapshot":                   {usual, snapshot(6, entryID{30, 6}), false},
		"entries that replace stale ones":    {installed, appendReq(5, entry(3, 3, "other"), entry(4, 4, "other")), false},
		"previous entry only in snapshot":    {installed, appendReq(6, entry(20, 5, "other"), entry(21, 6, "k")), false},
	} {
		t.Run(name, func(t *testing.T) {
			state := newTestState(t)
			state.snapshot = tt.snapshot
			state.commit = tt.snapshot.index
			var want error
			if tt.wantConflict {
				want = ErrConflict
			}

			if err := state.check(tt.message); !errors.Is(err, want) {
				t.Errorf("checking the leader's message against the local log: error = %v, want %v", err, want)
			}
		})
	}
}
