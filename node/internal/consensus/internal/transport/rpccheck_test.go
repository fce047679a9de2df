package transport

import (
	"math"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/program/logs"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// newTestState returns the state of node "a", which is following "b" in term 5. Its log holds
// entries 1-4 from term 2 and 5-8 from term 5, and its commit index is 6.
func newTestState(t testing.TB) localState {
	t.Helper()
	log := raft.NewInmemStore()
	for i := uint64(1); i <= 8; i++ {
		term := uint64(2)
		if i > 4 {
			term = 5
		}
		if err := log.StoreLog(entry(i, term, "k")); err != nil {
			t.Fatal(err)
		}
	}
	return localState{self: "a", term: 5, leader: "b", commit: 6, last: 8, log: log, scratch: new(kv.Entry)}
}

func headerFrom(id string) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id + ":1")}
}

// Messages from correct leaders and candidates are accepted, and all others are rejected with an
// explanation.
func TestOnlyValidRaftMessagesAreAccepted(t *testing.T) {
	t.Parallel()
	servers := []raft.Server{{ID: "a", Address: "a:1"}, {ID: "b", Address: "b:1"}}
	members := raft.EncodeConfiguration(raft.Configuration{Servers: servers})
	type appendReq = raft.AppendEntriesRequest
	type snapshot = raft.InstallSnapshotRequest
	b, c := headerFrom("b"), headerFrom("c")
	transfer := func(id string, term uint64) any {
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: encodeTransferTerm(term)}
		return &raft.TimeoutNowRequest{RPCHeader: header}
	}
	appendAtEnd := func(entries ...*raft.Log) any {
		return &appendReq{RPCHeader: b, Term: 5, PrevLogEntry: 8, PrevLogTerm: 5, Entries: entries}
	}

	for _, tc := range []struct {
		name    string
		wantErr string // substring of the expected error; empty if the message is valid
		message any
	}{
		{"heartbeat", "", &appendReq{RPCHeader: b, Term: 5}},
		{"start of the log", "", &appendReq{RPCHeader: b, Term: 5, Entries: []*raft.Log{entry(1, 2, "k"), entry(2, 2, "k")}}},
		{"existing and new entries", "", &appendReq{
			RPCHeader: b, Term: 5, PrevLogEntry: 4, PrevLogTerm: 2, LeaderCommitIndex: 100,
			Entries: []*raft.Log{entry(5, 5, "k"), entry(6, 5, "k"), entry(7, 5, "k"), entry(8, 5, "k"), entry(9, 5, "k")},
		}},
		{"new leader overwrites uncommitted entries", "", &appendReq{
			RPCHeader: c, Term: 9, PrevLogEntry: 6, PrevLogTerm: 5,
			Entries: []*raft.Log{
				entry(7, 8, "k"),
				{Index: 8, Term: 9, Type: raft.LogNoop},
				{Index: 9, Term: 9, Type: raft.LogConfiguration, Data: members},
			},
		}},
		{"heartbeat from a deposed leader", "", &appendReq{RPCHeader: c, Term: 4}},
		{"vote request", "", &raft.RequestVoteRequest{RPCHeader: c, Term: 6, LastLogIndex: 8, LastLogTerm: 5}},
		{"transfer", "", transfer("b", 5)},
		{"snapshot", "", &snapshot{
			RPCHeader: b, SnapshotVersion: 1, Term: 5, LastLogIndex: 20, LastLogTerm: 5,
			Configuration: members, ConfigurationIndex: 1,
		}},
		{"old snapshot from the current leader", "", &snapshot{
			RPCHeader: b, SnapshotVersion: 1, Term: 5, LastLogIndex: 2, LastLogTerm: 2, Configuration: members,
		}},

		{"not an RPC", "unknown type string", "hello"},
		{"wrong protocol version", "raft protocol version 1", &appendReq{
			RPCHeader: raft.RPCHeader{ProtocolVersion: 1, ID: b.ID, Addr: b.Addr}, Term: 5,
		}},
		{"missing sender", "no valid sender", &appendReq{RPCHeader: headerFrom(""), Term: 5}},
		{"sender is this node", "claims to be from this node", &appendReq{RPCHeader: headerFrom("a"), Term: 6}},
		{"second leader in the same term", "b is the leader of term 5", &appendReq{RPCHeader: c, Term: 5}},
		{"append with maximum term", "implausibly far ahead", &appendReq{RPCHeader: c, Term: math.MaxUint64}},
		{"candidate with maximum term", "implausibly far ahead", &raft.RequestVoteRequest{RPCHeader: c, Term: math.MaxUint64}},
		{"candidate with an entry from its new term", "a candidate in term 6 cannot", &raft.RequestVoteRequest{
			RPCHeader: c, Term: 6, LastLogTerm: 6,
		}},
		{"transfer from a non-leader", "leadership transfer from", transfer("c", 5)},
		{"transfer from an earlier term", "leadership transfer from", transfer("b", 4)},
		{"nil entry", "an entry is missing", appendAtEnd((*raft.Log)(nil))},
		{"gap in the log", "entry 10 follows entry 8", appendAtEnd(entry(10, 5, "k"))},
		{"duplicate entry", "entry 9 follows entry 9", appendAtEnd(entry(9, 5, "k"), entry(9, 5, "k"))},
		{"index overflow", "a leader in term 5 cannot", &appendReq{
			RPCHeader: b, Term: 5, PrevLogEntry: math.MaxUint64, PrevLogTerm: 5, Entries: []*raft.Log{entry(0, 5, "k")},
		}},
		{"decreasing terms", "entry 9 has term 4", appendAtEnd(entry(9, 4, "k"))},
		{"entry from a future term", "entry 9 has term 6", appendAtEnd(entry(9, 6, "k"))},
		{"new leader overwrites a committed entry", "entry 6 is committed here with term 5", &appendReq{
			RPCHeader: c, Term: 9, PrevLogEntry: 5, PrevLogTerm: 5, Entries: []*raft.Log{entry(6, 8, "k")},
		}},
		{"oversized entry", "limit is", appendAtEnd(&raft.Log{Index: 9, Term: 5, Data: make([]byte, 64<<20+1)})},
		{"obsolete entry type", "unknown entry type", appendAtEnd(&raft.Log{Index: 9, Term: 5, Type: raft.LogAddPeerDeprecated})},
		{"command from a newer version", "entry format 200", appendAtEnd(&raft.Log{Index: 9, Term: 5, Data: []byte{200}})},
		{"snapshot from a future term", "a leader in term 5 cannot", &snapshot{
			RPCHeader: b, SnapshotVersion: 1, Term: 5, LastLogIndex: 20, LastLogTerm: 6, Configuration: members,
		}},
		{"old snapshot from a new leader", "committed entries up to 6", &snapshot{
			RPCHeader: c, SnapshotVersion: 1, Term: 6, LastLogIndex: 2, LastLogTerm: 2, Configuration: members,
		}},
		{"old snapshot format", "version 0", &snapshot{RPCHeader: b, Term: 5, LastLogIndex: 20, LastLogTerm: 5, Peers: members}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			err := newTestState(t).check(tc.message)

			if tc.wantErr == "" {
				if err != nil {
					t.Errorf("valid message was rejected: %v", err)
				}
				return
			}
			if err == nil || !strings.Contains(err.Error(), tc.wantErr) {
				t.Errorf("checking an invalid Raft message: error = %v, want an error containing %q", err, tc.wantErr)
			}
		})
	}
}

// Rejected messages are logged along with their sender, but must not flood the log.
func TestWarningsAboutRejectedRPCsAreRateLimited(t *testing.T) {
	t.Parallel()
	core, lines := observer.New(zap.WarnLevel)
	log, _ := logs.Summarise(zap.New(core))
	tr := &Transport{cfg: Config{Raft: noRaft, Self: "a", MemberName: idAsName, Log: log}}

	for range 50 {
		responses := make(chan raft.RPCResponse, 1)
		req := &raft.AppendEntriesRequest{RPCHeader: headerFrom("c"), Term: math.MaxUint64}
		if tr.admit(raft.RPC{Command: req, RespChan: responses}) {
			t.Fatal("append with an implausible term was accepted")
		}
		if r := <-responses; r.Error == nil {
			t.Error("append was rejected without returning an error to the sender")
		}
	}

	if lines.Len() == 0 || lines.Len() > 5 {
		t.Fatalf("logged %d lines for 50 rejections, want 1 to 5", lines.Len())
	}
	fields := lines.All()[0].ContextMap()
	if got := fields["from"]; got != "c" {
		t.Errorf("the rejected RPC was logged with sender %v, want sender c", got)
	}
	if got := fields["term"]; got != uint64(0) {
		t.Errorf("the rejected RPC was logged with term %v, want term 0", got)
	}
	if fields["error"] == nil {
		t.Errorf("log line has no error field: %v", fields)
	}
}

// As a second line of defence, the log store itself refuses to leave a gap or to delete committed
// entries that are not covered by a snapshot.
func TestLogRejectsGapsAndProtectsCommittedEntries(t *testing.T) {
	t.Parallel()
	f := startFollower(t, entry(2, 1, "a"), entry(3, 1, "b"))
	f.send(3, 1, 2)
	f.awaitApplied(2)
	store := f.store

	if err := store.StoreLogs([]*raft.Log{entry(5, 2, "c")}); err == nil {
		t.Error("StoreLogs accepted entry 5 after entry 3, want an error")
	}
	if err := store.DeleteRange(2, 3); err == nil {
		t.Error("DeleteRange deleted committed entry 2, which is not covered by a snapshot")
	}
	last, err := store.LastIndex()
	if err != nil {
		t.Fatalf("LastIndex: %v", err)
	}
	if last != 3 {
		t.Errorf("last log index after the rejected append and deletion = %d, want 3", last)
	}

	if err := store.DeleteRange(3, 3); err != nil {
		t.Errorf("failed to delete uncommitted entry 3: %v", err)
	}
}

// noRaft is a Config.Raft for tests that don't run raft.
func noRaft() *raft.Raft { return nil }
