// Package election replaces leaders. If the leader's process has ended, the voters elect another leader within milliseconds. If
// the leader is silent, they elect another one once a majority has noticed that. A leader that stops transfers leadership.
//
// This package only decides when an election is called, and by which voter. raft's votes decide which voter wins.
package election

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/dengine/dengine/node/internal/consensus/transport"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Timeouts are the time limits for leaders and candidates.
type Timeouts struct {
	Heartbeat      time.Duration // after this silence of the leader, followers want another one; also raft's lease timeout
	Election       time.Duration // after this time without a majority, a candidate tries again
	CrashDetection bool          // the voters agree on elections: see DESIGN.md
}

// RaftTimeout returns the timeout that raft gets in place of one of these. With CrashDetection, it is twice as long, so that
// the voters agree on an election before raft calls one: raft's clock runs on while this process is not scheduled. raft's own
// timeouts then matter only if too few voters have CrashDetection.
func (t Timeouts) RaftTimeout(timeout time.Duration) time.Duration {
	if t.CrashDetection {
		return 2 * timeout
	}
	return timeout
}

// Elections replaces leaders that crash, hang or stop, sooner than raft's timeouts would. Its goroutines are watchLeader,
// watchSilence and replaceLeaders.
type Elections struct {
	Config
	late  lateness
	state atomic.Uint32             // raft's state at the last call of Observe
	won   atomic.Pointer[time.Time] // when this node was elected last; nil if it never was

	wake     chan struct{} // has an element if raft's state or leader has changed, or a raft connection has ended
	Watching atomic.Bool   // this node has a watch connection to the leader

	campaigning sync.Mutex // held while this node asks for promises
	promises    promises

	mu        sync.Mutex
	suspicion *Suspicion    // the last one; see current
	changed   chan struct{} // closed when there is a new suspicion

	Suspicions, CrashElections atomic.Uint64 // suspicions that a leader has crashed, and elections that this node called for that reason
}

// Transport is the part of transport.Transport that elections need.
type Transport interface {
	CallElection(timeout time.Duration, isJustified func() bool) bool
	EndCandidacy(timeout time.Duration) bool
	MayWin(called time.Time, voters int, timeout time.Duration) bool
	IsUnreachable(raft.ServerID) bool
}

// Config has the dependencies and settings of Elections.
type Config struct {
	*replica.Replica
	Timeouts
	Transport Transport
	Contact   *transport.Contact
	CheckDisk func() error // returns an error while the disk hangs or has failed
	Port      *peer.Port
	Tasks     *replica.Tasks
	Closing   func() bool // reports whether the node is stopping
	Log       *zap.Logger
}

// New returns Elections that do nothing before Run.
func New(cfg Config) *Elections {
	return &Elections{
		Config: cfg, late: lateness{every: cfg.Heartbeat / silenceTicks},
		wake: make(chan struct{}, 1), changed: make(chan struct{}),
	}
}

// Run starts the goroutines, which end with ctx.
func (e *Elections) Run(ctx context.Context) {
	if e.CrashDetection {
		e.Tasks.Go(func() { e.watchLeader(ctx) })
		e.Tasks.Go(func() { e.replaceLeaders(ctx) })
	}
	e.Tasks.Go(func() { e.watchSilence(ctx) })
}

// Wake makes watchLeader check the leader now instead of after its pause.
func (e *Elections) Wake() {
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// Observe is the function that raft calls at each change of its state or leader, on the goroutine that makes the change.
func (e *Elections) Observe(o *raft.Observation) {
	e.Wake()
	if now, ok := o.Data.(raft.RaftState); ok {
		e.noteStateChange(now)
	}
}

// wait returns at the next call of Wake, at the latest after d.
func (e *Elections) wait(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-e.wake:
	case <-time.After(d):
	}
}

// Suspicion says why this node has no living leader.
type Suspicion struct {
	Leader  peer.Run  // the leader that raft names; without an ID if raft names none. Leader.Name is set only if its process has ended
	Term    uint64    // of that leader
	Since   time.Time // nothing was heard of a leader after this moment
	crashed bool      // the leader's process has ended
	heard   time.Time // when the silence of the leader began; zero if the cause is not silence
	cause   error
}

var (
	errNoLeaderYet = errors.New("no leader was heard of since this node started")
	errNoLeader    = errors.New("this node knows no leader")
	errLeaderAsks  = errors.New("the leader has lost its leadership: it asks for an election")
)

// suspicionOf returns a suspicion against a leader. If raft names no leader, leader is empty, and cause may be nil.
func (e *Elections) suspicionOf(leader raft.ServerID, since time.Time, cause error) Suspicion {
	if cause == nil {
		if cause = errNoLeader; e.Raft.LastContact().IsZero() {
			cause = errNoLeaderYet
		}
	}
	return Suspicion{Leader: peer.Run{Member: string(leader)}, Term: e.Raft.CurrentTerm(), Since: since, cause: cause}
}

// lastHeard returns the leader that raft names, or "" if it names none, and when this node last heard of that leader. A leader
// hears of itself when a majority answers. votes reports whether this node is a voter: only voters decide about elections.
func (e *Elections) lastHeard() (leader raft.ServerID, at time.Time, votes bool) {
	if e.Raft.State() == raft.Leader {
		voters := e.Voters()
		return e.Self, e.Contact.QuorumSent(voters, e.Self, e.Raft.CurrentTerm(), clock.Now()), slices.Contains(voters, e.Self)
	}
	leader, votes = e.FollowedLeader()
	return leader, later(e.Raft.LastContact(), e.Contact.LastAppend().At), votes
}

// stillHolds reports whether a suspicion is still justified: this node is a voter, raft names the same leader in the same term or
// none, and this node has heard of no leader since.
func (e *Elections) stillHolds(s Suspicion) bool {
	leader, heard, votes := e.lastHeard()
	return votes && string(leader) == s.Leader.Member && (leader == "" || e.Raft.CurrentTerm() == s.Term) && !heard.After(s.Since) &&
		(!s.crashed || !e.Port.HasRaftStreamsOf(s.Leader))
}

// suspect stores a suspicion, unless it is not justified or there is one already. It reports whether it stored the suspicion.
func (e *Elections) suspect(s Suspicion) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.stillHolds(s) || e.suspicion != nil && e.stillHolds(*e.suspicion) {
		return false
	}
	e.suspicion = &s
	close(e.changed)
	e.changed = make(chan struct{})
	return true
}

// current returns the suspicion if it is still justified, or nil, and a channel that is closed at the next suspicion.
func (e *Elections) current() (*Suspicion, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.suspicion != nil && !e.stillHolds(*e.suspicion) {
		return nil, e.changed
	}
	return e.suspicion, e.changed
}

// awaitSuspicion reports whether this node has no living leader. It waits for up to suspicionWait, since the voters do not notice
// the end of a leader at the same time.
func (e *Elections) awaitSuspicion() bool {
	patience := time.After(suspicionWait)
	for {
		s, changed := e.current()
		if s != nil {
			return true
		}
		select {
		case <-changed:
		case <-patience:
			return false
		}
	}
}

// promiseTo promises the next election to a voter, which may be this node, and reports whether it did. An earlier promise to
// another voter prevents that, unless the process of that voter has ended.
func (e *Elections) promiseTo(to string) bool {
	holder := e.promises.give(to, e.Contact.LastAppend().At, e.Election)
	if holder == to || holder == string(e.Self) {
		return holder == to
	}
	w, err := e.dialWatch(context.Background(), holder, "", suspicionWait)
	if err == nil {
		w.conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED) && e.promises.give(to, clock.Now(), e.Election) == to
}
