package transport

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestLeaderTracksWhenItLastReachedAQuorum(t *testing.T) {
	t.Parallel()
	base := time.Now()
	at := func(ms int) time.Time { return base.Add(time.Duration(ms) * time.Millisecond) }
	progress := NewPeerProgress()
	progress.record("b", ack{term: 3, sent: at(10)})
	progress.record("b", ack{term: 3, sent: at(5)}) // out of order
	progress.record("c", ack{term: 3, sent: at(20)})
	progress.record("d", ack{term: 2, sent: at(30)}) // from an earlier term

	for _, tc := range []struct {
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
		if got := progress.QuorumSent(tc.voters, "a", 3, at(50)); !got.Equal(tc.want) {
			t.Errorf("QuorumSent(%v) = %v, want %v", tc.voters, got, tc.want)
		}
	}
}
