// Package transport sits between raft and the network. It rejects messages that a correct peer would
// never send, works around bugs in raft v1.7.3, and tracks what each peer has acknowledged
// (PeerProgress), which elections and log retention depend on. Connections are provided by
// package peer.
package transport

import (
	"context"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Transport is raft's network transport with additional checks and limits. DESIGN.md lists them
// with their reasons.
type Transport struct {
	*raft.NetworkTransport // embedded, because raft calls those of its methods that need no check

	RPCs             chan raft.RPC                    // the incoming messages that raft gets
	IncomingSnapshot atomic.Pointer[IncomingSnapshot] // the snapshot that a leader is sending, or nil
	// ReceivedIndex has the index of the last received entry. readindex.Reader asks the leader
	// whether it is committed.
	ReceivedIndex chan uint64
	// Changed must be notified at each observation of raft. The transport also notifies it when an
	// unreachable peer responds again.
	Changed syncs.Signal

	cfg          Config
	readTimeout  time.Duration   // snapshotReadTimeout, except in tests
	hints        chan commitHint // has the newest hint that dispatch has not read yet
	tally        tally
	askedInTerm  atomic.Uint64            // see AskedInTerm; only dispatch changes it
	support      atomic.Pointer[support]  // nil if there was none
	pendingVotes atomic.Int32             // the requests that delayVote has not answered yet
	handover     atomic.Pointer[handover] // the last one, unless it has failed
	lastLeader   atomic.Value             // the leadership that noteLeader has recorded last
	staleLeader  atomic.Value             // see localState.staleLeader
	failures     sync.Map                 // by peer id: the last failure of replication, until one succeeds
	fasterAt     sync.Map                 // by peer id: when this leader last found the peer's disk to be faster
	delays       delays
	heartbeating sync.Map // by peer and term: sendHeartbeats runs
	losses       losses
	givingWay    atomic.Pointer[givingWay] // the last time, or nil

	// Only the goroutine of dispatch uses these fields.
	entry        kv.Entry   // buffer for checks
	hint         commitHint // the newest one
	lastAppended appended

	// stateMu is held from a check of raft's state until raft has accepted a message that depends
	// on that state: see Observe.
	stateMu syncs.Mutex

	ctx    context.Context // cancelled by Close
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// Config has the dependencies and settings of a Transport.
type Config struct {
	Self         raft.ServerID
	MemberName   func(raft.ServerID) string // for logs
	Raft         func() *raft.Raft          // returns nil until raft runs, which is before peers can connect
	PeerProgress *PeerProgress
	Log          Log
	Gate         Gate
	// MaxBytes limits the entries in one AppendEntries request. A larger entry is sent alone.
	MaxBytes int
	// HeartbeatTimeout is how long a peer may take to respond to a heartbeat, or to accept leadership. It
	// is also the longest leader timeout.
	HeartbeatTimeout time.Duration
	IsDraining       func() bool // reports whether the node is stopping
	// OnSlowerThanMajority is called when the disks of a majority were faster than this leader's by
	// DiskTimeout. If that is 0, the disks are not compared. It returns an error if the leader
	// must step aside.
	OnSlowerThanMajority func() error
	DiskTimeout          time.Duration
	// GiveWayFor is how long the others have to replace a leader that steps aside. A leader also tries
	// for that long to get its entries to a peer that responds.
	GiveWayFor time.Duration
	// OnCandidate is called when the first candidate of a later term asks for this node's vote. It may be nil.
	OnCandidate func(raft.ServerID)
	// OnConflict is called with an error that wraps ErrConflict. The node must then stop.
	OnConflict func(error)
	Logger     *zap.Logger
}

// Log is the part of storage.Store that a transport needs.
type Log interface {
	GetLog(index uint64, l *raft.Log) error
	AwaitDurable(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, gone <-chan struct{}) error
	LacksRoom() bool
	SnapshotEnd() (index, term uint64)
}

// Gate decides whether this node may take part in Raft. It may not while its disk is stalled or has
// failed, or once its cluster has a successor.
type Gate interface {
	Check() error   // returns an error while the node must not take part
	Failure() error // returns an error once the node will never take part again
	// WritingFor returns how long the current write to the disk has taken so far, or 0.
	WritingFor() time.Duration
}

// raft finds these interfaces by type assertion. Without raft.WithPreVote, it would silently turn
// pre-vote off, and call elections itself.
var (
	_ raft.WithPreVote = (*Transport)(nil)
	_ raft.WithClose   = (*Transport)(nil)
)

// New wraps a transport of raft. Close closes both.
func New(inner *raft.NetworkTransport, cfg Config) *Transport {
	cfg.Logger = cfg.Logger.Named("port")
	t := &Transport{
		NetworkTransport: inner,
		RPCs:             make(chan raft.RPC),
		ReceivedIndex:    make(chan uint64, 1),
		cfg:              cfg,
		readTimeout:      snapshotReadTimeout,
		delays:           delays{limit: cfg.HeartbeatTimeout, began: clock.Now()},
		hints:            make(chan commitHint, 1),
	}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.wg.Go(t.dispatch)
	return t
}

// Abandon interrupts all waits for raft. A raft whose disk is stalled responds to nothing, and never calls Close.
func (t *Transport) Abandon() { t.cancel() }

// Close implements raft.WithClose; raft calls it when it shuts down.
func (t *Transport) Close() error {
	t.Abandon()
	err := t.NetworkTransport.Close()
	t.CloseStreams() // raft does not close the connections in its pool
	t.wg.Wait()
	return err
}

// AppendEntries implements raft.Transport.
func (t *Transport) AppendEntries(id raft.ServerID, addr raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if err := t.cfg.Gate.Check(); err != nil {
		return err
	}
	// Otherwise, raft's shutdown would wait for hung peers.
	if r := t.cfg.Raft(); r != nil && r.State() == raft.Shutdown {
		return raft.ErrRaftShutdown
	}
	entries, err := t.entriesFor(id, args)
	if err != nil {
		return err
	}
	args.Entries = boundBytes(entries, t.cfg.MaxBytes)
	t.startHeartbeats(id, addr, args)
	if !isHeartbeat(args) {
		t.describePrevious(args)
		t.awaitPeer(id, args.Term)
		if err := t.awaitAdmission(id, args.Term); err != nil {
			return err
		}
		if err := t.checkLeadership(args.Term); err != nil {
			return err
		}
		return t.exchange(id, addr, args, resp)
	}
	// A heartbeat is repeated here, because raft's own pauses grow up to half its heartbeat
	// timeout. A peer that is back would know no leader for that time.
	for {
		err := t.exchange(id, addr, args, resp)
		if err == nil || !clock.Sleep(t.ctx, heartbeatRetryPause) {
			return err
		}
		if !t.isLeaderOf(id, args.Term) || t.cfg.Gate.Check() != nil {
			return err
		}
	}
}

// isHeartbeat reports whether a request names no entry.
func isHeartbeat(req *raft.AppendEntriesRequest) bool {
	return req.PrevLogEntry == 0 && len(req.Entries) == 0 && req.LeaderCommitIndex == 0
}

// exchange sends an append or a heartbeat once, with the present leader timeout, and records the result.
func (t *Transport) exchange(id raft.ServerID, addr raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	t.warnOfLargeAppend(id, args)
	t.announce(id, args)
	return t.exchangeAnnounced(id, addr, args, resp)
}

// exchangeAnnounced is exchange for a request that has its leader timeout already.
func (t *Transport) exchangeAnnounced(id raft.ServerID, addr raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	sent := clock.Now()
	err := t.NetworkTransport.AppendEntries(id, addr, args, resp)
	err = t.checkResponse(id, args.Term, resp.Term, err)
	t.delays.noteResult(id, args, sent, err)
	if isIgnored(err) { // the peer accepts no heartbeat, but needs appends to learn the commit index
		t.noteReplication(id, args.Term, sent, nil)
		return err
	}
	// raft ignores a later term in the response to a heartbeat, so awaitPeer must let an append pass.
	if !isHeartbeat(args) || (err == nil && resp.Term > args.Term) {
		t.noteReplication(id, args.Term, sent, err)
	} else if err != nil || isReplaying(resp) { // either explains the unanswered appends
		t.losses.forget(id)
	}
	if err != nil {
		return err
	}
	t.cfg.PeerProgress.noteResponse(id, args, resp, sent, t.announcedIn(args))
	if t.IsUnreachable(id) {
		t.Changed.Notify()
	}
	if t.losses.isBlocked(id, args.Term, t.cfg.HeartbeatTimeout) {
		t.checkLinks(args.Term)
	}
	return t.awaitDurable(id, args, resp, sent, t.ctx.Done())
}

// heartbeatRetryPause is the pause between a failed heartbeat and the next one.
const heartbeatRetryPause = 50 * time.Millisecond

// failure is the last failure of the replication to a peer.
type failure struct {
	term uint64
	at   time.Time
}

// awaitPeer returns immediately unless the last replication to the peer in this term failed. Then it
// returns when the peer responds to a heartbeat, or when this node no longer leads in the term.
// raft itself would pause for up to ten seconds after repeated failures, even if the peer is back
// long before.
func (t *Transport) awaitPeer(id raft.ServerID, term uint64) {
	v, _ := t.failures.Load(id)
	last, failed := v.(failure)
	if !failed || last.term != term {
		return
	}
	isAway := func() bool { return t.IsUnreachable(id) && !t.cfg.PeerProgress.LastAck(id, term).After(last.at) }
	syncs.Await(t.ctx, func() bool { return !isAway() || !t.isLeaderOf(id, term) }, &t.Changed)
}

// checkLeadership returns raft.ErrLeadershipLost unless this node leads in the term. It is the last step
// before an append or a snapshot is sent. raft's replication runs on for a moment after the node has
// stepped down, and then reads a log and members that the next leader has changed.
func (t *Transport) checkLeadership(term uint64) error {
	r := t.cfg.Raft()
	if r != nil && (r.State() != raft.Leader || r.CurrentTerm() != term) {
		return raft.ErrLeadershipLost
	}
	return nil
}

// isLeaderOf reports whether this node leads in the term, and the peer is a member.
func (t *Transport) isLeaderOf(id raft.ServerID, term uint64) bool {
	r := t.cfg.Raft()
	if r == nil || t.checkLeadership(term) != nil {
		return false
	}
	servers := r.GetConfiguration().Configuration().Servers
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id })
}

// IsUnreachable reports whether the last replication to a peer failed.
func (t *Transport) IsUnreachable(id raft.ServerID) bool {
	_, failed := t.failures.Load(id)
	return failed
}

// noteReplication records whether an append or a snapshot has reached a peer.
func (t *Transport) noteReplication(id raft.ServerID, term uint64, sent time.Time, err error) {
	t.losses.note(id, term, sent, err, t.cfg.GiveWayFor)
	if err != nil {
		t.failures.Store(id, failure{term, clock.Now()})
	} else if _, hadFailed := t.failures.LoadAndDelete(id); hadFailed {
		t.Changed.Notify()
	}
}

// InstallSnapshot implements raft.Transport.
func (t *Transport) InstallSnapshot(id raft.ServerID, addr raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if err := t.cfg.Gate.Check(); err != nil {
		return err
	}
	t.awaitPeer(id, args.Term)
	if err := t.checkLeadership(args.Term); err != nil {
		return err
	}
	sent := clock.Now()
	err := t.NetworkTransport.InstallSnapshot(id, addr, args, resp, data)
	err = t.checkResponse(id, args.Term, resp.Term, err)
	t.noteReplication(id, args.Term, sent, err)
	if err == nil && resp.Term == args.Term {
		a := ack{term: args.Term, sent: sent, waitsUntil: sent.Add(t.cfg.HeartbeatTimeout)}
		if resp.Success {
			a.index = args.LastLogIndex
		}
		t.cfg.PeerProgress.note(id, a)
	}
	return err
}
