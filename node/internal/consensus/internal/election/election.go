// Package election decides when to call an election and which voter calls it; raft never calls one
// on its own. Raft's votes still decide who wins, so a bug here can cost time but never lose a write.
//
// A failover has three steps:
//
//  1. Each voter independently notices that it has no live leader and records a Suspicion
//     (suspicion.go). Either the leader's process has exited (crash.go), or the leader is silent or
//     unknown (silence.go).
//  2. A voter with a suspicion asks the others whether they share it (campaign.go; support.go
//     responds). If a majority does, the voter with the longest log proceeds. This poll replaces
//     raft's pre-vote.
//  3. That voter tells its raft to call an election. The others wait as long as it can still win
//     (candidate.go).
//
// Step 2 cannot succeed while a majority is hearing from the leader, unless the leader itself requests
// an election.
//
// A healthy leader can also transfer leadership, either on request (transfer.go) or when it shuts
// down (stop.go).
package election

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/replica"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Timeouts are the time limits for leaders and candidates.
type Timeouts struct {
	// Heartbeat is the longest leader timeout, after which followers want another leader. It is
	// also how long a leader may go without a response from a majority.
	Heartbeat time.Duration
	// Election is how long a candidate waits for a majority before it tries again.
	Election time.Duration
}

// RaftTimeout returns the timeout that raft gets in place of Heartbeat or Election. It is twice as
// long, because raft measures by the clock. These timeouts call no election: they make a follower
// forget its leader, and end a leadership without a majority, a lost candidacy and a failed transfer.
func (t Timeouts) RaftTimeout(timeout time.Duration) time.Duration {
	return 2 * timeout
}

// Transport is the part of transport.Transport that elections need.
type Transport interface {
	// CallElection sends a TimeoutNow to this node's own raft, if isJustified returns true at the
	// last moment. raft then skips pre-vote, and the voters vote even if they know a leader.
	CallElection(timeout time.Duration, isJustified func() bool, absent ...raft.ServerID) bool
	// EndCandidacy makes this node a follower if it is a candidate, and reports whether it did. It
	// sends this node's own raft an append that names no leader and raises the term by one. After
	// CallElection, raft stays a candidate despite appends of its own term, even the winner's.
	EndCandidacy(timeout time.Duration) bool
	// MayWin reports whether enough votes are granted or outstanding to win the last election.
	MayWin(voters int, timeout time.Duration) bool
	// AskedInTerm returns the highest term in which a request for this node's vote has arrived.
	AskedInTerm() uint64
	// HasMissedRequest reports whether this node has asked for votes before a moment, and in a later
	// term than a voter's AskedInTerm.
	HasMissedRequest(askedInTerm uint64, before time.Time) bool
	// NoteAbility tells MayWin whether a voter whose vote is outstanding can vote at present.
	NoteAbility(voter raft.ServerID, canVote bool, grace time.Duration)
	// NoteSupport records that this node supports an election, so that its vote cannot cut a later lease short.
	NoteSupport(lastLogTerm uint64)
	// IsDelayingVote reports whether this node's vote is waiting for such a lease to expire.
	IsDelayingVote() bool
	// NotePause records that this process has not run for some time, which raises its leader timeout.
	NotePause(time.Duration)
	// IsUnreachable reports whether the last replication to a member failed.
	IsUnreachable(raft.ServerID) bool
	// IsHandingOver reports whether this leader has sent a TimeoutNow that may still cause an election.
	IsHandingOver(term uint64) bool
}

// Config has the dependencies and settings of Elections.
type Config struct {
	Replica      *replica.Replica
	Timeouts     Timeouts
	Transport    Transport
	PeerProgress *transport.PeerProgress
	Port         *peer.Port
	Tasks        *syncs.WaitGroup
	CheckFitness func() error // returns an error while the disk is stalled or has failed, or the node steps aside
	IsWriting    func() bool  // reports whether the disk is busy with a write that is not stuck
	Closing      func() bool  // reports whether the node is stopping
	OnAsk        func()       // called when a leader sends a request for an election, which ends its lease
	Log          *zap.Logger

	// HasCaughtUp reports whether this node has applied all committed entries at some point since it started.
	HasCaughtUp func() bool
	// DiskStall returns the longest recent write to the disk that exceeded the disk timeout, or 0.
	DiskStall func() time.Duration
}

// Elections replaces leaders that crash, hang or stop. Two goroutines store suspicions
// (watchLeader and watchSilence), and a third one acts on them (replaceLeaders). HandleSupport and
// abortTransfer also store suspicions, on the goroutines of their callers.
type Elections struct {
	// For metrics.
	HasLivenessConn atomic.Bool   // this node has a liveness connection to its leader
	Suspicions      atomic.Uint64 // how often this node suspected a crash
	CrashElections  atomic.Uint64 // elections that this node called because of a crash

	cfg      Config
	timeouts Timeouts
	replica  *replica.Replica
	raft     *raft.Raft
	self     raft.ServerID

	wake      chan struct{}             // see Wake
	electedAt atomic.Pointer[time.Time] // see ElectedAt
	askedAt   atomic.Pointer[time.Time] // see AskedAt
	delays    delayMeter
	backlog   backlogMeter

	timerRestarts int // each adds a nanosecond to raft's election timeout: see restartRaftTimer

	hasMajority    atomic.Bool               // see Rank.HasMajority
	outrankedSince atomic.Pointer[time.Time] // see hasWaitedEnough; nil unless the last poll has found a better rank
	isCalling      atomic.Bool               // Campaign runs
	electionTerm   atomic.Uint64             // of the last election that Campaign has called
	campaigning    sync.Mutex                // held while this node calls an election
	candidates     otherCandidates
	questions      questions

	mu            sync.Mutex
	suspicion     *Suspicion    // the last one, which may no longer hold: see currentSuspicion
	nextSuspicion chan struct{} // closed and replaced at each new suspicion
}

// New returns Elections that do nothing before Run.
func New(cfg Config) *Elections {
	e := &Elections{
		cfg:           cfg,
		timeouts:      cfg.Timeouts,
		replica:       cfg.Replica,
		raft:          cfg.Replica.Raft,
		self:          cfg.Replica.Self,
		wake:          make(chan struct{}, 1),
		delays:        delayMeter{interval: cfg.Timeouts.Heartbeat / silenceTicks},
		nextSuspicion: make(chan struct{}),
	}
	e.electedAt.Store(new(time.Time))
	e.askedAt.Store(new(time.Time))
	return e
}

// Run starts the goroutines, which exit when ctx is done.
func (e *Elections) Run(ctx context.Context) {
	e.cfg.Tasks.Go(func() { e.watchLeader(ctx) })
	e.cfg.Tasks.Go(func() { e.replaceLeaders(ctx) })
	e.cfg.Tasks.Go(func() { e.watchSilence(ctx) })
}

// Observe must be called at each change of raft's state or leader. It does not block.
func (e *Elections) Observe(o *raft.Observation) {
	e.Wake()
	if state, isStateChange := o.Data.(raft.RaftState); isStateChange && state == raft.Leader {
		e.electedAt.Store(new(clock.Now()))
	}
}

// ElectedAt returns when this node was last elected, or the zero time if it never was.
func (e *Elections) ElectedAt() time.Time { return *e.electedAt.Load() }
