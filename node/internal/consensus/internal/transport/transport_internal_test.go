package transport

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"
)

// A node with a stalled disk must not send anything as a leader or candidate. The inner transport
// is nil, so any attempt to send would panic.
func TestNodeSendsNoRaftRPCsWhileItsDiskIsStalled(t *testing.T) {
	t.Parallel()
	disk := storage.NewDiskWatch(time.Nanosecond, func(time.Duration, string) {})
	defer harness.Suspend(func(write func() error) { _ = disk.Do("hang", write) })()
	for disk.StalledFor() == 0 { // spin until the clock advances
	}
	tr := &Transport{cfg: Config{Raft: noRaft, PeerProgress: NewPeerProgress(), Standing: standingOn(disk), WritingFor: disk.WritingFor, MaxBytes: 1}}

	for name, send := range map[string]func() error{
		"append":    func() error { return tr.AppendEntries("b", "", new(raft.AppendEntriesRequest), nil) },
		"heartbeat": func() error { return tr.AppendEntries("b", "", &raft.AppendEntriesRequest{Term: 1}, nil) },
		"snapshot":  func() error { return tr.InstallSnapshot("b", "", new(raft.InstallSnapshotRequest), nil, nil) },
		"vote":      func() error { return tr.RequestVote("b", "", new(raft.RequestVoteRequest), nil) },
		"transfer":  func() error { return tr.TimeoutNow("b", "", new(raft.TimeoutNowRequest), nil) },
		"new pipeline": func() error {
			_, err := tr.AppendEntriesPipeline("b", "")
			return err
		},
		"pipelined append": func() error {
			_, err := (&pipeline{t: tr, id: "b"}).AppendEntries(new(raft.AppendEntriesRequest), nil)
			return err
		},
	} {
		if err := send(); !errors.Is(err, storage.ErrDiskStalled) {
			t.Errorf("%s with a stuck disk: got %v, want ErrDiskStalled", name, err)
		}
	}
}

// blockedPipeline mimics a raft pipeline whose responses are no longer being read, so requests
// block until it is closed.
type blockedPipeline struct {
	responses chan raft.AppendFuture
	closed    chan struct{}
}

func (b *blockedPipeline) AppendEntries(*raft.AppendEntriesRequest, *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	<-b.closed
	return nil, raft.ErrPipelineShutdown
}
func (b *blockedPipeline) Consumer() <-chan raft.AppendFuture { return b.responses }
func (b *blockedPipeline) Close() error {
	select {
	case <-b.closed:
	default:
		close(b.closed)
	}
	return nil
}

// rejectedFuture is the result of an append that the follower rejected because of a log mismatch.
type rejectedFuture struct{ raft.AppendFuture }

func (rejectedFuture) Error() error     { return nil }
func (rejectedFuture) Start() time.Time { return time.Time{} }
func (rejectedFuture) Request() *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{Term: 1}
}
func (rejectedFuture) Response() *raft.AppendEntriesResponse {
	return &raft.AppendEntriesResponse{Term: 1}
}

// raft stops reading responses after the first failure but may send another request (hashicorp/raft
// issue 612). That request must fail rather than block.
func TestReplicationPipelineClosesAfterRejectedAppend(t *testing.T) {
	t.Parallel()
	inner := &blockedPipeline{responses: make(chan raft.AppendFuture), closed: make(chan struct{})}
	p := &pipeline{
		inner: inner, id: "b", done: make(chan raft.AppendFuture),
		t: &Transport{cfg: Config{
			Raft: noRaft, PeerProgress: NewPeerProgress(), RaftLog: slowLog{},
			Standing: standing.New(nil), WritingFor: notWriting, MaxBytes: 1,
		}},
	}
	p.ctx, p.cancel = context.WithCancel(t.Context())
	p.wg.Go(p.watch)
	defer p.Close()

	inner.responses <- rejectedFuture{}
	if f := <-p.Consumer(); f.Response().Success {
		t.Fatal("pipeline reported success for a rejected append")
	}

	sent := make(chan error, 1)
	go func() {
		_, err := p.AppendEntries(new(raft.AppendEntriesRequest), new(raft.AppendEntriesResponse))
		sent <- err
	}()
	select {
	case err := <-sent:
		if !errors.Is(err, raft.ErrPipelineShutdown) {
			t.Errorf("reusing the pipeline after a rejected append: error = %v, want ErrPipelineShutdown", err)
		}
	case <-time.After(time.Minute):
		t.Error("the pipeline blocked when reused after a rejected append, want ErrPipelineShutdown")
	}
}

// recordingPipeline records the requests sent through it.
type recordingPipeline struct {
	raft.AppendPipeline
	requests []*raft.AppendEntriesRequest
}

func (p *recordingPipeline) AppendEntries(r *raft.AppendEntriesRequest, _ *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	p.requests = append(p.requests, r)
	return nil, nil
}

// raft assumes that a pipeline sends the entire batch, and won't send anything more until the next
// write.
func TestReplicationPipelineSplitsOversizedBatch(t *testing.T) {
	t.Parallel()
	inner := new(recordingPipeline)
	cfg := Config{Raft: noRaft, PeerProgress: NewPeerProgress(), RaftLog: slowLog{}, Standing: standing.New(nil), WritingFor: notWriting, MaxBytes: 100}
	p := &pipeline{inner: inner, id: "b", t: &Transport{cfg: cfg}}
	req := &raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 10, PrevLogTerm: 2, LeaderCommitIndex: 9}
	for i, size := range []int{60, 30, 200, 50, 50, 1} {
		req.Entries = append(req.Entries, &raft.Log{Index: uint64(11 + i), Term: 3, Data: make([]byte, size)})
	}

	if _, err := p.AppendEntries(req, new(raft.AppendEntriesResponse)); err != nil {
		t.Fatalf("AppendEntries: %v", err)
	}
	if len(req.Entries) != 6 {
		t.Errorf("original request has %d entries after AppendEntries, want all 6", len(req.Entries))
	}

	type summary struct {
		Term, Commit, PrevIndex, PrevTerm uint64
		Entries                           int
	}
	var got []summary
	for _, r := range inner.requests {
		got = append(got, summary{r.Term, r.LeaderCommitIndex, r.PrevLogEntry, r.PrevLogTerm, len(r.Entries)})
	}
	want := []summary{{3, 9, 10, 2, 2}, {3, 9, 12, 3, 1}, {3, 9, 13, 3, 2}, {3, 9, 15, 3, 1}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the oversized batch was split into the wrong requests (-want +got):\n%s", diff)
	}
}

func TestLeadershipTransferPrefersLiveVoterWithLongestLog(t *testing.T) {
	t.Parallel()
	const term = 7
	start := time.Now()
	at := func(ms int) time.Time { return start.Add(time.Duration(ms) * time.Millisecond) }
	ackAppend := func(p *PeerProgress, id raft.ServerID, inTerm, index uint64, ms int) {
		p.recordResponse(id, &raft.AppendEntriesRequest{Term: inTerm, PrevLogEntry: index - 1, Entries: []*raft.Log{{}}},
			&raft.AppendEntriesResponse{Term: inTerm, Success: true}, at(ms), time.Second)
	}
	ackHeartbeat := func(p *PeerProgress, id raft.ServerID, ms int) {
		p.recordResponse(id, &raft.AppendEntriesRequest{Term: term},
			&raft.AppendEntriesResponse{Term: term, Success: true}, at(ms), time.Second)
	}

	p := NewPeerProgress()
	ackAppend(p, "short", term, 10, 500)
	ackAppend(p, "long", term, 12, 400)
	ackAppend(p, "as long", term, 12, 450)
	ackAppend(p, "as long", term, 11, 420) // out of order
	ackAppend(p, "earlier term", term-1, 99, 500)
	ackAppend(p, "dead", term, 12, 100)
	ackAppend(p, "hangs", term, 12, 100)
	ackHeartbeat(p, "hangs", 500)
	ackHeartbeat(p, "has no log", 500)
	ackAppend(p, "learner", term, 12, 500)
	ackAppend(p, "self", term, 12, 500)
	p.recordResponse("rejects", &raft.AppendEntriesRequest{Term: term, PrevLogEntry: 12},
		&raft.AppendEntriesResponse{Term: term}, at(500), time.Second)

	voters := []raft.ServerID{
		"self", "short", "earlier term", "dead", "hangs", "has no log", "rejects", "unknown", "long", "as long",
	}
	got := p.TransferTargets(voters, "self", term, at(200))

	want := []raft.ServerID{"as long", "long", "short"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("wrong candidates for a leadership transfer (-want +got):\n%s", diff)
	}
}

// While the disk is stalled, RPCs must fail instead of waiting for raft. Otherwise they would pile
// up as their senders time out and retry on new connections.
func TestRPCsAreRejectedWhileDiskIsStalled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		disk := storage.NewDiskWatch(time.Second, func(time.Duration, string) {})
		tr := &Transport{cfg: Config{Raft: noRaft, Standing: standingOn(disk), WritingFor: disk.WritingFor}, RPCs: make(chan raft.RPC), ctx: t.Context()}
		offer := func() (accepted bool, err error) {
			responses := make(chan raft.RPCResponse, 1)
			if tr.deliver(raft.RPC{Command: new(raft.AppendEntriesRequest), RespChan: responses}) {
				return true, nil
			}
			return false, (<-responses).Error
		}

		release := harness.Suspend(func(write func() error) { _ = disk.Do("hang", write) })
		start := time.Now()
		if _, err := offer(); !errors.Is(err, storage.ErrDiskStalled) {
			t.Errorf("RPC during a disk stall returned %v, want ErrDiskStalled", err)
		}
		if elapsed := time.Since(start); elapsed < time.Second {
			t.Errorf("RPC during a disk stall returned after %v, want at least 1s", elapsed)
		}

		release()
		go func() { <-tr.RPCs }()
		if accepted, err := offer(); !accepted {
			t.Errorf("RPC was rejected after the disk recovered: %v", err)
		}

		disk.Fail(errors.New("broken"))
		stop := make(chan struct{})
		go func() {
			select {
			case <-tr.RPCs:
				t.Error("RPC was delivered to raft after a disk failure")
			case <-stop:
			}
		}()
		synctest.Wait()
		if _, err := offer(); err == nil {
			t.Error("RPC succeeded after a disk failure, want an error")
		}
		if disk.Check() == nil {
			t.Error("disk.Check() = nil after a disk failure, want an error")
		}
		close(stop)
	})
}

// idAsName is a Config.MemberName that returns the id unchanged.
func idAsName(id raft.ServerID) string { return string(id) }

// standingOn returns the standing of a node that has no problems other than those of its disk.
func standingOn(disk *storage.DiskWatch) *standing.Standing {
	s := standing.New(nil)
	s.Bind(standing.DiskFailed, disk.Failure)
	s.Bind(standing.DiskStalled, disk.Check)
	return s
}

func notWriting() time.Duration { return 0 }
