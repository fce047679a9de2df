package transport

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestLeaseUntil(t *testing.T) {
	t.Parallel()
	now := time.Now()
	const s = time.Second
	ago := func(d time.Duration) time.Time { return now.Add(-d) }
	patient := func(met time.Duration) handshake {
		return handshake{run: "run", since: ago(met), leaseDuration: 10 * s}
	}
	voters := []raft.ServerID{"a", "b", "c"}
	five := append([]raft.ServerID{"d", "e"}, voters...)
	for _, tt := range []struct {
		name   string
		voters []raft.ServerID
		acked  map[raft.ServerID]ack
		grants map[raft.ServerID]handshake
		left   time.Duration // of the lease; 0 if there is none
	}{
		{"no answer", voters, nil, nil, 0},
		{
			"one of two other voters", voters, map[raft.ServerID]ack{"b": {term: 7, accepted: ago(s)}},
			map[raft.ServerID]handshake{"b": patient(2 * s)}, 8 * s, // nine tenths of its duration
		},
		{
			"answer of an earlier term", voters, map[raft.ServerID]ack{"b": {term: 6, accepted: ago(s)}},
			map[raft.ServerID]handshake{"b": patient(2 * s)}, 0,
		},
		{
			"answer of an earlier run", voters, map[raft.ServerID]ack{"b": {term: 7, accepted: ago(2 * s)}},
			map[raft.ServerID]handshake{"b": patient(s)}, 0,
		},
		{
			"answered but not accepted", voters, map[raft.ServerID]ack{"b": {term: 7, sent: ago(s)}},
			map[raft.ServerID]handshake{"b": patient(2 * s)}, 0,
		},
		{
			"a voter without a promise", voters, map[raft.ServerID]ack{"b": {term: 7, accepted: ago(s)}},
			map[raft.ServerID]handshake{"b": {run: "run", since: ago(2 * s)}}, 0,
		},
		{
			"a learner", voters, map[raft.ServerID]ack{"x": {term: 7, accepted: ago(s)}},
			map[raft.ServerID]handshake{"x": patient(2 * s)}, 0,
		},
		{
			"the longer of two promises", voters, map[raft.ServerID]ack{"b": {term: 7, accepted: ago(s)}, "c": {term: 7, accepted: ago(3 * s)}},
			map[raft.ServerID]handshake{"b": patient(4 * s), "c": patient(4 * s)}, 8 * s,
		},
		{
			"five voters: the second longest promise", five,
			map[raft.ServerID]ack{"b": {term: 7, accepted: ago(s)}, "c": {term: 7, accepted: ago(3 * s)}, "d": {term: 7, accepted: ago(5 * s)}},
			map[raft.ServerID]handshake{"b": patient(9 * s), "c": patient(9 * s), "d": patient(9 * s)}, 6 * s,
		},
	} {
		c := NewContact()
		for id, a := range tt.acked {
			c.acked[id] = a
		}
		for id, g := range tt.grants {
			c.handshakes[id] = g
		}
		until := c.LeaseUntil(tt.voters, "a", 7)
		if left := until.Sub(now); (tt.left == 0) != until.IsZero() || (tt.left > 0 && left != tt.left) {
			t.Errorf("%s: %v left, want %v", tt.name, left, tt.left)
		}
	}
}

// When a peer restarts, the answers of its earlier process no longer count for a lease.
func TestRestartedPeerEndsLease(t *testing.T) {
	t.Parallel()
	c := NewContact()
	c.NoteHandshake("b", "1", time.Hour, 0, 0)
	c.noteResponse("b", &raft.AppendEntriesRequest{Term: 7}, &raft.AppendEntriesResponse{Term: 7, Success: true}, time.Now())
	voters := []raft.ServerID{"a", "b", "c"}
	if c.LeaseUntil(voters, "a", 7).IsZero() {
		t.Error("LeaseUntil after a majority has responded: got no lease, want one")
	}
	c.NoteHandshake("b", "1", time.Hour, 0, 0) // another connection
	if c.LeaseUntil(voters, "a", 7).IsZero() {
		t.Error("no lease after another connection from the same run")
	}
	c.NoteHandshake("b", "2", time.Hour, 0, 0)
	if !c.LeaseUntil(voters, "a", 7).IsZero() {
		t.Error("the lease still counts the answer of an earlier run")
	}
}

func TestQuorumSent(t *testing.T) {
	t.Parallel()
	base := time.Now()
	at := func(ms int) time.Time { return base.Add(time.Duration(ms) * time.Millisecond) }
	c := NewContact()
	c.note("b", ack{term: 3, sent: at(10)})
	c.note("b", ack{term: 3, sent: at(5)}) // out of order
	c.note("c", ack{term: 3, sent: at(20)})
	c.note("d", ack{term: 2, sent: at(30)}) // of an earlier term
	for _, s := range []struct {
		voters []raft.ServerID
		want   time.Time
	}{
		{[]raft.ServerID{"a"}, at(50)},
		{[]raft.ServerID{"a", "b", "c"}, at(20)},
		{[]raft.ServerID{"a", "b", "d"}, at(10)},
		{[]raft.ServerID{"a", "b", "c", "d", "e"}, at(10)},
		{[]raft.ServerID{"a", "d", "e"}, time.Time{}},
		{[]raft.ServerID{"b", "c", "d"}, at(10)}, // the leader is not a voter
		{nil, time.Time{}},
	} {
		if got := c.QuorumSent(s.voters, "a", 3, at(50)); !got.Equal(s.want) {
			t.Errorf("%v: %v, want %v", s.voters, got, s.want)
		}
	}
}

// After EndLeases, there is no lease in the same term, but there may be one in later terms.
func TestEndLeases(t *testing.T) {
	t.Parallel()
	c, voters, now := NewContact(), []raft.ServerID{"a", "b", "c"}, time.Now()
	c.handshakes["b"] = handshake{run: "run", since: now.Add(-time.Minute), leaseDuration: 10 * time.Second}
	holds := func(term uint64) bool {
		c.note("b", ack{term: term, accepted: time.Now()})
		return c.LeaseUntil(voters, "a", term).After(time.Now())
	}
	if !holds(7) {
		t.Error("there is no lease in term 7")
	}
	c.EndLeases(7)
	c.EndLeases(6) // a late call for an earlier transfer
	if holds(7) {
		t.Error("there is still a lease in term 7")
	}
	if !holds(8) {
		t.Error("there is no lease in term 8")
	}
}
