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
func here(t testing.TB) localState {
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
	return localState{self: "a", term: 5, leader: "b", commit: 6, last: 8, log: log, entry: new(kv.Entry)}
}

func head(id string) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id + ":1")}
}

// Messages from correct leaders and candidates are accepted, and all others are rejected with an
// explanation.
func TestMessagesAreChecked(t *testing.T) {
	t.Parallel()
	members := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a:1"}, {ID: "b", Address: "b:1"}}})
	type appends = raft.AppendEntriesRequest
	type snapshot = raft.InstallSnapshotRequest
	b, c := head("b"), head("c")
	transfer := func(id string, term uint64) any {
		return &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: termOfTransfer(term)}}
	}

	for _, m := range []struct {
		what, rejected string // rejected: part of the error; "" if the message is accepted
		message        any
	}{
		{"a heartbeat", "", &appends{RPCHeader: b, Term: 5}},
		{"the first entries of a log", "", &appends{RPCHeader: b, Term: 5, Entries: []*raft.Log{entry(1, 2, "k"), entry(2, 2, "k")}}},
		{"known entries and new ones", "", &appends{RPCHeader: b, Term: 5, PrevLogEntry: 4, PrevLogTerm: 2, LeaderCommitIndex: 100,
			Entries: []*raft.Log{entry(5, 5, "k"), entry(6, 5, "k"), entry(7, 5, "k"), entry(8, 5, "k"), entry(9, 5, "k")}}},
		{"other entries from a later leader in place of uncommitted ones", "", &appends{RPCHeader: c, Term: 9, PrevLogEntry: 6, PrevLogTerm: 5,
			Entries: []*raft.Log{entry(7, 8, "k"), {Index: 8, Term: 9, Type: raft.LogNoop}, {Index: 9, Term: 9, Type: raft.LogConfiguration, Data: members}}}},
		{"a deposed leader's heartbeat", "", &appends{RPCHeader: c, Term: 4}},
		{"a candidate", "", &raft.RequestVoteRequest{RPCHeader: c, Term: 6, LastLogIndex: 8, LastLogTerm: 5}},
		{"a transfer", "", transfer("b", 5)},
		{"a snapshot", "", &snapshot{RPCHeader: b, SnapshotVersion: 1, Term: 5, LastLogIndex: 20, LastLogTerm: 5, Configuration: members, ConfigurationIndex: 1}},
		{"an old snapshot from the current leader", "", &snapshot{RPCHeader: b, SnapshotVersion: 1, Term: 5, LastLogIndex: 2, LastLogTerm: 2, Configuration: members}},

		{"no RPC", "unknown type string", "hello"},
		{"another version", "raft protocol version 1", &appends{RPCHeader: raft.RPCHeader{ProtocolVersion: 1, ID: b.ID, Addr: b.Addr}, Term: 5}},
		{"without a sender", "no valid sender", &appends{RPCHeader: head(""), Term: 5}},
		{"from this node", "claims to be from this node", &appends{RPCHeader: head("a"), Term: 6}},
		{"a second leader", "b is the leader of term 5", &appends{RPCHeader: c, Term: 5}},
		{"the last term", "implausibly far ahead", &appends{RPCHeader: c, Term: math.MaxUint64}},
		{"a candidate for the last term", "implausibly far ahead", &raft.RequestVoteRequest{RPCHeader: c, Term: math.MaxUint64}},
		{"a candidate whose log has an entry of its new term", "a candidate in term 6 cannot", &raft.RequestVoteRequest{RPCHeader: c, Term: 6, LastLogTerm: 6}},
		{"a transfer from a node that does not lead", "leadership transfer from", transfer("c", 5)},
		{"a transfer from an earlier term of the leader", "leadership transfer from", transfer("b", 4)},
		{"an entry is nil", "an entry is missing", &appends{RPCHeader: b, Term: 5, PrevLogEntry: 8, PrevLogTerm: 5, Entries: []*raft.Log{nil}}},
		{"a gap", "entry 10 follows entry 8", &appends{RPCHeader: b, Term: 5, PrevLogEntry: 8, PrevLogTerm: 5, Entries: []*raft.Log{entry(10, 5, "k")}}},
		{"an entry twice", "entry 9 follows entry 9", &appends{RPCHeader: b, Term: 5, PrevLogEntry: 8, PrevLogTerm: 5, Entries: []*raft.Log{entry(9, 5, "k"), entry(9, 5, "k")}}},
		{"an index that overflows", "a leader in term 5 cannot", &appends{RPCHeader: b, Term: 5, PrevLogEntry: math.MaxUint64, PrevLogTerm: 5, Entries: []*raft.Log{entry(0, 5, "k")}}},
		{"decreasing terms", "entry 9 has term 4", &appends{RPCHeader: b, Term: 5, PrevLogEntry: 8, PrevLogTerm: 5, Entries: []*raft.Log{entry(9, 4, "k")}}},
		{"an entry of a later term", "entry 9 has term 6", &appends{RPCHeader: b, Term: 5, PrevLogEntry: 8, PrevLogTerm: 5, Entries: []*raft.Log{entry(9, 6, "k")}}},
		{"another entry in place of a committed one", "entry 6 is committed here with term 5",
			&appends{RPCHeader: c, Term: 9, PrevLogEntry: 5, PrevLogTerm: 5, Entries: []*raft.Log{entry(6, 8, "k")}}},
		{"an entry over the limit", "limit is", &appends{RPCHeader: b, Term: 5, PrevLogEntry: 8, PrevLogTerm: 5, Entries: []*raft.Log{{Index: 9, Term: 5, Data: make([]byte, 64<<20)}}}},
		{"an obsolete type of entry", "unknown entry type", &appends{RPCHeader: b, Term: 5, PrevLogEntry: 8, PrevLogTerm: 5, Entries: []*raft.Log{{Index: 9, Term: 5, Type: raft.LogAddPeerDeprecated}}}},
		{"a command of a later version", "entry format 200", &appends{RPCHeader: b, Term: 5, PrevLogEntry: 8, PrevLogTerm: 5, Entries: []*raft.Log{{Index: 9, Term: 5, Data: []byte{200}}}}},
		{"a snapshot of a later term than its leader's", "a leader in term 5 cannot", &snapshot{RPCHeader: b, SnapshotVersion: 1, Term: 5, LastLogIndex: 20, LastLogTerm: 6, Configuration: members}},
		{"an old snapshot from a new leader", "committed entries up to 6", &snapshot{RPCHeader: c, SnapshotVersion: 1, Term: 6, LastLogIndex: 2, LastLogTerm: 2, Configuration: members}},
		{"a snapshot in an old format", "version 0", &snapshot{RPCHeader: b, Term: 5, LastLogIndex: 20, LastLogTerm: 5, Peers: members}},
	} {
		switch err := here(t).check(m.message); {
		case m.rejected == "" && err != nil:
			t.Errorf("%s: got %v, want the message to be accepted", m.what, err)
		case m.rejected != "" && (err == nil || !strings.Contains(err.Error(), m.rejected)):
			t.Errorf("%s: got error %v, want %q", m.what, err, m.rejected)
		}
	}
}

// Rejected messages are logged along with their sender, but must not flood the log.
func TestRejectionIsLoggedOnce(t *testing.T) {
	t.Parallel()
	core, lines := observer.New(zap.WarnLevel)
	log, _ := logs.Summarise(zap.New(core))
	tr := &Transport{cfg: Config{Raft: noRaft, Self: "a", MemberName: idOnly, Logger: log}}

	for range 50 {
		answer := make(chan raft.RPCResponse, 1)
		if tr.accepts(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: head("c"), Term: math.MaxUint64}, RespChan: answer}) {
			t.Fatal("the message was accepted")
		}
		if r := <-answer; r.Error == nil {
			t.Error("append was rejected without returning an error to the sender")
		}
	}

	if lines.Len() == 0 || lines.Len() > 5 {
		t.Fatalf("logged %d lines for 50 rejections, want 1 to 5", lines.Len())
	}
	if f := lines.All()[0].ContextMap(); f["from"] != "c" || f["term"] != uint64(0) || f["error"] == nil {
		t.Errorf("first log line: got fields %v, want from c, term 0 and an error", f)
	}
}

// As a second line of defence, the log store itself refuses to leave a gap or to delete committed
// entries that are not covered by a snapshot.
func TestLogRefusesGapsAndKeepsWhatIsCommitted(t *testing.T) {
	t.Parallel()
	f := startFollower(t, entry(2, 1, "a"), entry(3, 1, "b"))
	f.send(3, 1, 2)
	f.executes(2)
	store := f.store

	if err := store.StoreLogs([]*raft.Log{entry(5, 2, "c")}); err == nil {
		t.Error("StoreLogs accepted entry 5 after entry 3, want an error")
	}
	if err := store.DeleteRange(2, 3); err == nil {
		t.Error("DeleteRange deleted committed entry 2, which is not covered by a snapshot")
	}
	if last, err := store.LastIndex(); last != 3 || err != nil {
		t.Errorf("LastIndex: got %d (%v), want 3", last, err)
	}

	if err := store.DeleteRange(3, 3); err != nil {
		t.Errorf("failed to delete uncommitted entry 3: %v", err)
	}
}

// noRaft is a Config.Raft for tests that don't run raft.
func noRaft() *raft.Raft { return nil }
