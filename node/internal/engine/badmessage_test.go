package engine_test

import (
	"bytes"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// badMessage is a Raft message that no correct node sends. state follows the message if it is a
// snapshot.
type badMessage struct {
	what    string
	message any
	state   []byte
}

// badMessages returns messages for a node whose log ends with an entry of this term. The header
// from makes them look as if they came from a leader or a candidate of the next term. Only the last
// message comes from the current leader, and so reaches raft.
func badMessages(t *testing.T, from, leader raft.RPCHeader, term, last uint64) []badMessage {
	next := term + 1
	entry := func(index uint64, kind raft.LogType, data string) *raft.Log {
		return &raft.Log{Index: index, Term: next, Type: kind, Data: []byte(data)}
	}
	appends := func(prev, commit uint64, entries ...*raft.Log) *raft.AppendEntriesRequest {
		q := &raft.AppendEntriesRequest{RPCHeader: from, Term: next, PrevLogEntry: prev, Entries: entries, LeaderCommitIndex: commit}
		if prev > 0 {
			q.PrevLogTerm = term
		}
		return q
	}
	members := func(servers ...raft.Server) string {
		return string(raft.EncodeConfiguration(raft.Configuration{Servers: servers}))
	}
	snapshot := func(index uint64, members string, state []byte) *raft.InstallSnapshotRequest {
		return &raft.InstallSnapshotRequest{
			RPCHeader: from, SnapshotVersion: raft.SnapshotVersionMax, Term: next, LastLogIndex: index, LastLogTerm: term,
			Configuration: []byte(members), ConfigurationIndex: 1, Size: int64(len(state)),
		}
	}
	var empty bytes.Buffer
	if _, err := new(kv.Machine).View().WriteTo(&empty); err != nil {
		t.Fatal(err)
	}
	one, garbage := members(raft.Server{ID: "n1", Address: "x:1"}), []byte("not a snapshot")
	late := snapshot(last+1000, one, garbage)
	late.RPCHeader, late.Term = leader, term
	candidate := from
	candidate.Addr = bytes.Repeat([]byte("a"), 600)
	return []badMessage{
		{"an entry far beyond the end of the log", appends(0, 0, entry(last+1000, raft.LogNoop, "")), nil},
		{"a gap between entries", appends(last, 0, entry(last+1, raft.LogNoop, ""), entry(last+3, raft.LogNoop, "")), nil},
		{"the highest possible index", appends(0, math.MaxUint64, entry(math.MaxUint64, raft.LogNoop, "")), nil},
		{"other entries at committed indexes", appends(0, 0, entry(1, raft.LogNoop, ""), entry(2, raft.LogNoop, "")), nil},
		{"members that cannot be decoded", appends(last, 0, entry(last+1, raft.LogConfiguration, "garbage")), nil},
		{"no members", appends(last, 0, entry(last+1, raft.LogConfiguration, members())), nil},
		{"a member twice", appends(last, 0, entry(last+1, raft.LogConfiguration,
			members(raft.Server{ID: "n1", Address: "x:1"}, raft.Server{ID: "n1", Address: "x:2"}))), nil},
		{"an unknown type of entry", appends(last, last+1, entry(last+1, 99, "")), nil},
		{"a command that cannot be decoded", appends(last, last+1, entry(last+1, raft.LogCommand, "garbage")), nil},
		{"a heartbeat of the highest possible term", &raft.AppendEntriesRequest{RPCHeader: from, Term: math.MaxUint64}, nil},
		{"an append of the highest possible term", &raft.AppendEntriesRequest{RPCHeader: from, Term: math.MaxUint64, LeaderCommitIndex: 1}, nil},
		{"a vote for the highest possible term", &raft.RequestVoteRequest{RPCHeader: from, Term: math.MaxUint64, LeadershipTransfer: true}, nil},
		{"a pre-vote for the highest possible term", &raft.RequestPreVoteRequest{RPCHeader: from, Term: math.MaxUint64}, nil},
		{"a vote for an address that is too long to be stored", &raft.RequestVoteRequest{
			RPCHeader: candidate, Term: next, LastLogTerm: term, LastLogIndex: last + 1000, LeadershipTransfer: true}, nil},
		{"a snapshot without members", snapshot(last+1000, members(), empty.Bytes()), empty.Bytes()},
		{"a snapshot whose members cannot be decoded", snapshot(last+1000, "garbage", empty.Bytes()), empty.Bytes()},
		{"an outdated snapshot", snapshot(1, one, empty.Bytes()), empty.Bytes()},
		{"a snapshot with an invalid state", late, garbage},
	}
}

// A follower rejects invalid messages from a peer. It keeps its log and its data, the cluster keeps
// its leader, and the follower can restart.
func TestBadMessagesChangeNothing(t *testing.T) {
	t.Parallel()
	for _, store := range []engine.LogStore{engine.LogStoreBolt, engine.LogStoreWAL} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3, timeouts10s, func(cfg *engine.Config) { cfg.LogStore = store })
			l := c.leader()
			f, from := c.others(l)[0], c.others(l)[1]
			for i := range 20 {
				c.put(l, fmt.Sprint("k", i), "v")
			}
			c.sameState()
			term, last, want := c.nodes[l].Report().Term, c.nodes[f].LastIndex(), c.hash(f)
			for _, m := range badMessages(t, c.nodes[from].RPCHeader(), c.nodes[l].RPCHeader(), term, last) {
				if err := c.nodes[from].Send(c.configs[f].ID, m.message, m.state); err == nil || strings.Contains(err.Error(), "connect to") {
					t.Errorf("%s: got %v, want the receiver to reject the message", m.what, err)
				}
				if now, got := c.nodes[f].LastIndex(), c.hash(f); now != last || got != want || c.nodes[f].Err() != nil {
					t.Fatalf("%s: the log ends with %d and the state is %s, want %d and %s (%v)", m.what, now, got, last, want, c.nodes[f].Err())
				}
			}
			c.stop(f)
			c.start(f)
			c.leader()
			c.put(l, "after", "v")
			c.sameState()
			if now := c.nodes[l].Report(); !now.Primary || now.Term != term {
				t.Errorf("%+v, want the leader of term %d", now, term)
			}
		})
	}
}
