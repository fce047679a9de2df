package consensus_test

import (
	"bytes"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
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
	outdated := snapshot(1, one, empty.Bytes())
	outdated.LastLogTerm = 1 // with another term, the message would prove a conflict, and stop the node
	candidate := from
	candidate.Addr = bytes.Repeat([]byte("a"), 600)
	return []badMessage{
		{"an entry far beyond the end of the log", appends(0, 0, entry(last+1000, raft.LogNoop, "")), nil},
		{"a gap between entries", appends(last, 0, entry(last+1, raft.LogNoop, ""), entry(last+3, raft.LogNoop, "")), nil},
		{"the highest possible index", appends(0, math.MaxUint64, entry(math.MaxUint64, raft.LogNoop, "")), nil},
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
		{"an outdated snapshot", outdated, empty.Bytes()},
		{"a snapshot with an invalid state", late, garbage},
	}
}

// A follower rejects invalid messages from a peer. It keeps its log and its data, the cluster keeps
// its leader, and the follower can restart.
func TestBadMessagesChangeNothing(t *testing.T) {
	t.Parallel()
	for _, store := range []consensus.LogStore{raftlog.Bolt, raftlog.WAL} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3, clustertest.Timeouts10s, func(cfg *engine.Config) { cfg.LogStore = store })
			l := c.Leader()
			f, from := c.Others(l)[0], c.Others(l)[1]
			for i := range 20 {
				c.Put(l, fmt.Sprint("k", i), "v")
			}
			c.SameState()
			term, last, want := c.Nodes[l].Group.Report().Term, c.Nodes[f].Group.LastIndex(), c.Hash(f)
			for _, m := range badMessages(t, c.Nodes[from].Group.RPCHeader(), c.Nodes[l].Group.RPCHeader(), term, last) {
				if err := c.Nodes[from].Group.Send(c.Configs[f].ID, m.message, m.state); err == nil || strings.Contains(err.Error(), "connect to") {
					t.Errorf("%s: got %v, want the receiver to reject the message", m.what, err)
				}
				if now, got := c.Nodes[f].Group.LastIndex(), c.Hash(f); now != last || got != want || c.Nodes[f].Err() != nil {
					t.Fatalf("%s: the log ends with %d and the state is %s, want %d and %s (%v)", m.what, now, got, last, want, c.Nodes[f].Err())
				}
			}
			c.Stop(f)
			c.Start(f)
			c.Leader()
			c.Put(l, "after", "v")
			c.SameState()
			if now := c.Nodes[l].Group.Report(); !now.Primary || now.Term != term {
				t.Errorf("%+v, want the leader of term %d", now, term)
			}
		})
	}
}
