package transport

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// slowLog is a fake Log whose entries become durable when written is closed, or immediately if it
// is nil.
type slowLog struct{ written chan struct{} }

func (slowLog) SnapshotEnd() (index, term uint64) { return 0, 0 }
func (slowLog) DuringTerm(uint64, func()) bool    { return false }
func (slowLog) HasSpaceFor([]*raft.Log) bool      { return true }
func (slowLog) CheckSnapshotSpace(int64) error    { return nil }
func (slowLog) GetLog(uint64, *raft.Log) error    { return raft.ErrLogNotFound }

func (l slowLog) AwaitDurable(*raft.AppendEntriesRequest, *raft.AppendEntriesResponse, <-chan struct{}) error {
	if l.written != nil {
		<-l.written
	}
	return nil
}

// Even without pipelining, raft must not see the response to an append until the entries are on the
// leader's own disk.
func TestAppendReturnsOnlyAfterLeaderHasStoredEntries(t *testing.T) {
	t.Parallel()
	f := startFollower(t)
	log := slowLog{make(chan struct{})}
	release := sync.OnceFunc(func() { close(log.written) })
	defer release()
	trans := New(f.leader, Config{
		Raft: noRaft, Self: "b", MemberName: idAsName, PeerProgress: NewPeerProgress(),
		RaftLog: log, Standing: standing.New(nil), WritingFor: notWriting, MaxBytes: 1 << 20, Log: zap.NewNop(),
	})

	done := make(chan error, 1)
	go func() {
		req := &raft.AppendEntriesRequest{
			RPCHeader: f.header(), Term: 2, PrevLogEntry: 1, PrevLogTerm: 1, Entries: []*raft.Log{entry(2, 2, "a")},
		}
		done <- trans.AppendEntries("a", f.addr, req, new(raft.AppendEntriesResponse))
	}()
	harness.Eventually(t, "the follower to store and acknowledge the entry", func() error {
		if last, acked := f.raft.LastIndex(), matchIndex(trans.cfg.PeerProgress, "a", 2); last != 2 || acked != 2 {
			return fmt.Errorf("last index = %d, acknowledged index = %d; want both to be 2", last, acked)
		}
		return nil
	})

	select {
	case err := <-done:
		t.Fatalf("AppendEntries returned %v before the entry was on the leader's disk", err)
	case <-time.After(300 * time.Millisecond):
	}

	release()
	if err := <-done; err != nil {
		t.Errorf("AppendEntries: %v", err)
	}
	if err := trans.Close(); err != nil {
		t.Errorf("Close: %v", err)
	}
}

func matchIndex(progress *PeerProgress, peer raft.ServerID, term uint64) uint64 {
	index, _ := progress.Matched(peer, term)
	return index
}
