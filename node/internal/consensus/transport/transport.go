// Package transport stands between raft and the network. It rejects messages that no correct peer sends, works around faults of
// raft v1.7.3, and records what each peer has acknowledged (Contact). Leases, elections and the length of the log depend on that
// record. Package peer makes the connections.
package transport

import (
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Transport is raft's network transport with additional checks and limits. DESIGN.md lists them with their reasons.
type Transport struct {
	*raft.NetworkTransport
	Config
	raft     atomic.Pointer[raft.Raft] // nil until raft runs
	entry    kv.Entry                  // for checks; only the goroutine that forwards entries uses it
	patience time.Duration             // how long a leader may pause while it sends a snapshot

	canvass canvass

	RPCs     chan raft.RPC
	Incoming atomic.Pointer[IncomingSnapshot] // the snapshot that a leader is sending; nil if there is none
	hints    chan CommitHint                  // has the newest hint that forward has not read yet
	Received chan uint64                      // has the index of the last received entry; readindex.Reader asks whether it is committed
	closed   chan struct{}
	once     sync.Once
	wg       sync.WaitGroup

	// turn is held from the check of raft's state until raft has accepted a message that depends on that state. raft's observer
	// also takes it, on the goroutine that changes the state or the leader, so neither can change in between.
	turn sync.Mutex

	unreachable sync.Map // the last failure of the replication to a peer, by id, until one succeeds
}

// Config has the dependencies and settings of a Transport.
type Config struct {
	Self            raft.ServerID
	MemberName      func(member raft.ServerID) string // the name of a member for logs
	Contact         *Contact
	Log             Log
	Disk            Disk
	MaxBytes        int           // size limit of the entries in one AppendEntries request; a larger entry is sent alone
	GrantsLeases    bool          // after each append that it accepts, this node votes for no other node for a while
	TransferTimeout time.Duration // for a peer to accept leadership
	Closing         func() bool   // reports whether the node is stopping
	Logger          *zap.Logger
}

// Log is the part of storage.Store that a transport needs.
type Log interface {
	GetLog(index uint64, l *raft.Log) error
	AwaitDurable(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, gone <-chan struct{}) error
	LacksRoom() bool
}

// Disk is the part of storage.DiskWatch that a transport needs.
type Disk interface {
	Check() error   // returns an error while the disk hangs or has failed
	Failure() error // returns an error once the disk has failed
}

// raft finds these interfaces by type assertion. Without raft.WithPreVote, it would silently turn pre-vote off.
var (
	_ raft.Transport   = (*Transport)(nil)
	_ raft.WithPreVote = (*Transport)(nil)
	_ raft.WithClose   = (*Transport)(nil)
)

// New wraps a transport of raft. Close closes both.
func New(inner *raft.NetworkTransport, cfg Config) *Transport {
	cfg.Logger = cfg.Logger.Named("port")
	t := &Transport{
		NetworkTransport: inner, Config: cfg, patience: statePatience,
		RPCs: make(chan raft.RPC), hints: make(chan CommitHint, 1), Received: make(chan uint64, 1), closed: make(chan struct{}),
	}
	t.wg.Go(t.forward)
	return t
}

// Close implements raft.WithClose; raft calls it when it shuts down.
func (t *Transport) Close() error {
	t.once.Do(func() { close(t.closed) })
	err := t.NetworkTransport.Close()
	t.CloseStreams() // raft does not close the connections in its pool
	t.wg.Wait()
	return err
}

// AppendEntries implements raft.Transport.
func (t *Transport) AppendEntries(id raft.ServerID, addr raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if err := t.Disk.Check(); err != nil {
		return err
	}
	if r := t.raft.Load(); r != nil && r.State() == raft.Shutdown { // otherwise, raft's shutdown waits for peers that hang
		return raft.ErrRaftShutdown
	}
	entries, err := t.withhold(id, t.fillRequest(args))
	if err != nil {
		return err
	}
	args.Entries = boundBytes(entries, t.MaxBytes)
	replicates := args.PrevLogEntry > 0 || len(args.Entries) > 0 || args.LeaderCommitIndex > 0
	if replicates {
		t.awaitPeer(id, args.Term)
	}
	for {
		sent := clock.Now()
		err := t.NetworkTransport.AppendEntries(id, addr, args, resp)
		err = t.checkAnswer(id, args.Term, resp.Term, err)
		if replicates {
			t.noteReached(id, args.Term, err)
		}
		if err == nil {
			t.Contact.noteAppended(id, args, resp, sent)
			return t.Log.AwaitDurable(args, resp, t.closed)
		}
		// raft's own pauses between heartbeats grow up to half its heartbeat timeout. A peer that is back would know no leader
		// for that time.
		if replicates || !t.sleep(heartbeatRetryPause) || !t.leadsTo(id, args.Term) || t.Disk.Check() != nil {
			return err
		}
	}
}

const (
	awaitPause          = 5 * time.Millisecond  // between two checks whether a peer is back
	heartbeatRetryPause = 50 * time.Millisecond // between a failed heartbeat and the next one
)

// sleep waits, and reports whether the transport is still open.
func (t *Transport) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-t.closed:
		return false
	}
}

// failure is the last failure of the replication to a peer.
type failure struct {
	term uint64
	at   time.Time
}

// awaitPeer returns at once unless the last replication to the peer in this term failed. Then it returns when the peer
// acknowledges a heartbeat, or when this node no longer leads in the term. raft itself would pause for up to ten seconds
// after repeated failures, also if the peer is back long before.
func (t *Transport) awaitPeer(id raft.ServerID, term uint64) {
	v, _ := t.unreachable.Load(id)
	last, failed := v.(failure)
	if !failed || last.term != term {
		return
	}
	for !t.Contact.LastAck(id, term).After(last.at) && t.leadsTo(id, term) && t.sleep(awaitPause) {
	}
}

// leadsTo reports whether this node leads in the term, and the peer is a member.
func (t *Transport) leadsTo(id raft.ServerID, term uint64) bool {
	r := t.raft.Load()
	if r == nil || r.State() != raft.Leader || r.CurrentTerm() != term {
		return false
	}
	return slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(s raft.Server) bool { return s.ID == id })
}

// IsUnreachable reports whether the last replication to a peer failed.
func (t *Transport) IsUnreachable(id raft.ServerID) bool {
	_, failed := t.unreachable.Load(id)
	return failed
}

func (t *Transport) noteReached(id raft.ServerID, term uint64, err error) {
	if err == nil {
		t.unreachable.Delete(id)
	} else {
		t.unreachable.Store(id, failure{term, clock.Now()})
	}
}

// boundBytes returns the first entries that together have at most maxBytes, and at least one. Without a pipeline, raft
// continues after the last entry that the request has after the call (updateLastAppended), so it sends the rest in the next
// request. For pipelines, see pipeline.AppendEntries.
func boundBytes(entries []*raft.Log, maxBytes int) []*raft.Log {
	size := 0
	for i, e := range entries {
		size += len(e.Data) + len(e.Extensions)
		if size > maxBytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}

// InstallSnapshot implements raft.Transport.
func (t *Transport) InstallSnapshot(id raft.ServerID, addr raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if err := t.Disk.Check(); err != nil {
		return err
	}
	t.awaitPeer(id, args.Term)
	sent := clock.Now()
	err := t.NetworkTransport.InstallSnapshot(id, addr, args, resp, data)
	err = t.checkAnswer(id, args.Term, resp.Term, err)
	t.noteReached(id, args.Term, err)
	if err == nil && resp.Term == args.Term {
		t.Contact.noteInstalled(id, args, resp, sent)
	}
	return err
}
