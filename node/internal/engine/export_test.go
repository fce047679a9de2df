package engine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/election"
	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/consensus/readindex"
	"github.com/dengine/dengine/node/internal/consensus/role"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// The formats of the log.
const (
	LogStoreBolt LogStore = raftlog.Bolt
	LogStoreWAL  LogStore = raftlog.WAL
)

// Errors of other packages that a node passes on.
var (
	ErrDamaged    = datadir.ErrDamaged
	ErrCannotLead = election.ErrCannotLead
)

// HangLog simulates a disk that hangs: no write to the log ends until release is called. Reads
// continue, because the kernel serves them from memory.
func (n *Node) HangLog() (release func()) {
	return harness.Hold(func(write func() error) { _ = n.store.Disk.Do("hang", write) })
}

// HoldSnapshot simulates a snapshot that takes until release is called.
func (n *Node) HoldSnapshot() (release func()) {
	return harness.Hold(func(take func() error) { n.store.Snapshot(n.ctx, take) })
}

// Demote makes a voter a learner.
func (n *Node) Demote(id string) error {
	return n.raft.DemoteVoter(n.idOf(id), 0, 0).Error()
}

// CallElection makes the node call an election because its leader has crashed, if the node follows
// this leader in this term. It reports whether the node has done so.
func (n *Node) CallElection(leader string, term uint64) bool {
	return n.elections.Campaign(election.Suspicion{Leader: peer.Process{Member: string(n.idOf(leader)), Run: "ended"}, Term: term, Since: time.Now()})
}

// AskForSupport asks the node to support an election of another node.
func (n *Node) AskForSupport(from string) error {
	_, err := n.elections.HandleSupport(membership.Self{ID: string(n.idOf(from)), Name: from}, election.SupportRequest{})
	return err
}

// TimeoutNow passes a TimeoutNow message to raft without the checks of package transport.
func (n *Node) TimeoutNow() bool {
	rpc := raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: n.header()}, RespChan: make(chan raft.RPCResponse, 1)}
	select {
	case n.transport.RPCs <- rpc:
		return true
	case <-time.After(time.Second):
		return false
	}
}

// Follow makes the node's raft name another node as the leader of a term.
func (n *Node) Follow(leader *Node, term uint64) {
	answer := make(chan raft.RPCResponse, 1)
	n.transport.RPCs <- raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: leader.header(), Term: term}, RespChan: answer}
	<-answer
}

// HoldTurn prevents changes of raft's state until release is called.
func (n *Node) HoldTurn() (release func()) {
	return harness.Hold(func(wait func() error) {
		n.transport.CallElection(0, func() bool {
			_ = wait()
			return false
		})
	})
}

// HoldApply prevents the node from applying entries until release is called.
func (n *Node) HoldApply() (release func()) {
	released := make(chan struct{})
	hold := func() { <-released }
	n.fsm.BeforeApply.Store(&hold)
	return sync.OnceFunc(func() { close(released) })
}

// HasWaitingReads reports whether a read waits until the node has applied an index.
func (n *Node) HasWaitingReads() bool { return n.fsm.Awaited.Load() != nil }

// ReadRounds returns how many rounds for reads the node has run as the leader.
func (n *Node) ReadRounds() uint64 { return n.reads.QuorumRoundCount.Load() }

// TrustVerifyLeader replaces the rounds by raft's VerifyLeader. called is closed when raft has
// accepted the first call.
func (n *Node) TrustVerifyLeader() (called chan struct{}) {
	called = make(chan struct{})
	once := sync.OnceFunc(func() { close(called) })
	n.reads.QuorumRounds.Use(func(r *readindex.Round) {
		r.Term, r.Index = n.raft.CurrentTerm(), n.raft.CommitIndex()
		future := n.raft.VerifyLeader()
		for range 30 { // raft's main loop selects the next event at random
			_ = n.raft.BootstrapCluster(raft.Configuration{}).Error() // fails, because the node has a log
		}
		once()
		r.Err = future.Error()
	})
	return called
}

// Succeeded takes the node out of service, as if another cluster had succeeded its own. An empty
// reason ends this.
func (n *Node) Succeeded(reason string) { n.role.SetOutOfService(role.Superseded, reason) }

// TrustAppliedIndex makes this leader return its applied index to readers, instead of its commit
// index.
func (n *Node) TrustAppliedIndex() {
	n.reads.QuorumRounds.Use(func(r *readindex.Round) {
		n.reads.Leader.Run(r)
		r.Index = min(r.Index, n.fsm.Index.Load())
	})
}

// header returns the header of raft's messages.
func (n *Node) header() raft.RPCHeader {
	return raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.replica.Self),
		Addr: n.transport.EncodePeer(n.replica.Self, ""),
	}
}

// SendTimeoutNow sends another node a TimeoutNow, as a leader does to transfer leadership.
func (n *Node) SendTimeoutNow(to string) error {
	return n.transport.TimeoutNow(n.idOf(to), "", &raft.TimeoutNowRequest{RPCHeader: n.header()}, new(raft.TimeoutNowResponse))
}

// RPCHeader returns the header of this node's Raft messages.
func (n *Node) RPCHeader() raft.RPCHeader { return n.header() }

// Send sends another node a Raft message, and returns its error. If the message is a snapshot,
// state follows it.
func (n *Node) Send(to string, message any, state []byte) error {
	id, trans := n.idOf(to), n.transport.NetworkTransport
	switch q := message.(type) {
	case *raft.AppendEntriesRequest:
		return trans.AppendEntries(id, "", q, new(raft.AppendEntriesResponse))
	case *raft.RequestVoteRequest:
		return trans.RequestVote(id, "", q, new(raft.RequestVoteResponse))
	case *raft.RequestPreVoteRequest:
		return trans.RequestPreVote(id, "", q, new(raft.RequestPreVoteResponse))
	case *raft.InstallSnapshotRequest:
		return trans.InstallSnapshot(id, "", q, new(raft.InstallSnapshotResponse), bytes.NewReader(state))
	}
	return fmt.Errorf("unknown message %T", message)
}

// idOf returns the id of the member with this name, or the name if there is no such member.
func (n *Node) idOf(name string) raft.ServerID {
	for _, m := range n.replica.Members() {
		if m.Name == name {
			return raft.ServerID(m.ID)
		}
	}
	return raft.ServerID(name)
}

// HasNewestFormat reports whether the node has applied the entry that raises the format of a new state.
func (n *Node) HasNewestFormat() bool { return n.fsm.Format.Load() == kv.FormatNewest }

// LastIndex returns the index of the last entry in the node's log.
func (n *Node) LastIndex() uint64 {
	if !n.hasRaft.Load() {
		return 0
	}
	return n.raft.LastIndex()
}

// Quota returns the quota in this node's state.
func (n *Node) Quota() kv.Quota {
	_, quota := n.fsm.DataAndQuota()
	return quota
}

// Open returns a node that has been started.
func Open(cfg Config, log *zap.Logger) (*Node, error) {
	n, err := New(cfg, log)
	if err != nil {
		return nil, err
	}
	if err := n.Start(); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// Put stores a value if this node leads. Unlike Do, it makes one attempt, as a balancer's write does.
func (n *Node) Put(ctx context.Context, key, value []byte, cond Condition) (Result, error) {
	return n.doAsLeader(ctx, Write{Key: key, Value: value, Cond: cond})
}

// Delete is Put for a deletion.
func (n *Node) Delete(ctx context.Context, key []byte, cond Condition) (Result, error) {
	return n.doAsLeader(ctx, Write{Key: key, Delete: true, Cond: cond})
}

func (n *Node) doAsLeader(ctx context.Context, w Write) (Result, error) {
	b := n.NewBatch()
	if err := b.Add(w); err != nil {
		return Result{}, err
	}
	o := b.Do(ctx)[0]
	return o.Result, o.Err
}

// Scan reads a page of a range.
func (n *Node) Scan(ctx context.Context, r Range, o ReadOptions) (Page, error) {
	if err := r.Validate(); err != nil {
		return Page{}, err
	}
	state, err := n.Reader(ctx, o)
	if err != nil {
		return Page{}, err
	}
	return state.Scan(r), nil
}

// Backup writes a backup to w, as the admin port does.
func (n *Node) Backup(ctx context.Context, w io.Writer) error {
	if w == nil {
		return fmt.Errorf("backup: %w: the writer is nil", ErrBadInput)
	}
	if err := n.awaitState(ctx, ReadOptions{Level: Linearizable}); err != nil {
		return err
	}
	return backup.Write(ctx, w, n.dir.Identity().Lineage(), n.fsm.View())
}

// BeginDrain makes the node behave as in the first moment of Drain, when all its parts still run.
func (n *Node) BeginDrain() { n.isDraining.Store(true) }

// RaftRuns reports whether raft was started and not shut down.
//
// raft's state does not show that: an election that overlaps the shutdown overwrites the state.
func (n *Node) RaftRuns() bool {
	return n.hasRaft.Load() && !errors.Is(n.raft.Snapshot().Error(), raft.ErrRaftShutdown)
}

// HasMet reports whether the node has stored a start of the member with this name.
func (n *Node) HasMet(name string) bool { return n.port.Starts.KnowsName(name) }
