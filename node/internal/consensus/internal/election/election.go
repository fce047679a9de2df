// Package election decides when to call an election and which voter calls it; raft never calls one
// on its own. Raft's votes still decide who wins, so a bug here can cost time but never lose a write.
//
// A failover has three steps:
//
//  1. Each voter independently notices that it has no live leader and records a Suspicion
//     (suspicion.go). Either the leader's process has exited (crash.go), its host does not answer
//     (deadhost.go), or the leader is silent or unknown (failuredetector.go).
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
//
// The timeouts in this package are multiples of the heartbeat timeout H, which defaults to 1 s, the
// election timeout E, which equals H, and the RPC timeout R, which is 2 s. A vote takes two fsyncs
// on the voter and two more on the candidate, so an election has no fixed duration.
// docs/internals/consensus.md has the rules and a diagram of a voter's states.
package election

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/raftstate"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Timeouts holds the timeouts for leaders and candidates.
type Timeouts struct {
	// Heartbeat is the upper bound on the leader timeout, which is how long followers wait before
	// replacing a silent leader. It also limits how long a leader can go without hearing from a
	// majority.
	Heartbeat time.Duration
	// Election is how long a candidate waits for a majority before retrying.
	Election time.Duration
}

// RaftTimeout converts Heartbeat or Election to the value that raft is configured with. We double
// it because raft measures elapsed time rather than ticks.
//
// raft's own timeouts never trigger an election. They only make a follower forget its leader, make
// a leader without a majority step down, and clean up after a lost election or failed transfer.
func (t Timeouts) RaftTimeout(timeout time.Duration) time.Duration {
	return 2 * timeout
}

// Transport is the subset of transport.Transport used by this package.
type Transport interface {
	// CallElection sends a TimeoutNow to the local raft, provided that justified returns true just
	// beforehand. raft then skips the pre-vote, and the other nodes vote even if they have a
	// leader.
	CallElection(timeout time.Duration, justified func() bool, absent ...raft.ServerID) bool

	// EndCandidacy turns a candidate back into a follower and reports whether it did so. It works
	// by sending the local raft an append with no leader and the next term. The term has to change
	// because, after CallElection, raft remains a candidate even if it receives appends from the
	// winner of the current term.
	EndCandidacy(timeout time.Duration) bool

	// MayWin reports whether the granted and outstanding votes are enough to win the latest
	// election.
	MayWin(voters int, timeout time.Duration) bool

	// VoteRequestTerm returns the highest term for which this node has received a vote request.
	VoteRequestTerm() uint64

	// MissedVoteRequest reports whether a voter with the given VoteRequestTerm has yet to receive a
	// vote request that we sent before the given time.
	MissedVoteRequest(voteRequestTerm uint64, before time.Time) bool

	// SetCanVote records whether a voter with an outstanding vote is currently able to cast it, for
	// use by MayWin.
	SetCanVote(voter raft.ServerID, canVote bool, grace time.Duration)

	// Announced returns the leader timeouts that this node has received.
	Announced() transport.Announcement

	// ReleaseLease records that the given term's leader is no longer primary, so that its successor
	// does not wait for its lease.
	ReleaseLease(leader raft.ServerID, term uint64)

	// RecordPause records that this process was paused, which increases the leader timeout it
	// announces.
	RecordPause(time.Duration)

	// IsUnreachable reports whether the last attempt to replicate to a member failed.
	IsUnreachable(raft.ServerID) bool

	// IsTransferring reports whether this leader has sent a TimeoutNow that could still trigger an
	// election.
	IsTransferring(term uint64) bool
}

// Config configures Elections. Package consensus supplies the callbacks.
type Config struct {
	Replica      *raftstate.Replica
	Timeouts     Timeouts
	Transport    Transport
	PeerProgress *transport.PeerProgress
	Port         *peer.Port
	Standing     *standing.Standing
	Tasks        *syncs.WaitGroup
	Logger       *zap.Logger

	// IsWriting reports whether a disk write is in progress and has not stalled. It is provided by
	// storage.DiskWatch.
	IsWriting func() bool
	// OnLeaderPoll is called when this node, as the leader, sends a poll request. Doing so gives up
	// its lease.
	OnLeaderPoll func()
	// HasCaughtUp reports whether this node has, at some point since it started, applied all
	// committed entries. It is provided by package readindex.
	HasCaughtUp func() bool
	// DiskStall returns the duration of the slowest recent write that exceeded the disk timeout, or
	// zero if there was none. It is provided by storage.DiskWatch.
	DiskStall func() time.Duration
	// LowOnSpace reports whether this node would have to reject writes as the leader. It is provided
	// by storage.Store.
	LowOnSpace func() bool
}

// Elections replaces leaders that crash, hang or shut down. The watchLeader and watchSilence
// goroutines raise suspicions, and the replaceLeaders goroutine acts on them. HandleSupport and
// abortTransfer can also raise suspicions, on the calling goroutine.
type Elections struct {
	// Metrics.
	HasLivenessConn atomic.Bool   // whether a liveness connection to the leader is open
	Suspicions      atomic.Uint64 // number of suspected leader crashes
	CrashElections  atomic.Uint64 // number of elections this node called after a crash
	EarlyElections  atomic.Uint64 // number of elections this node called before the leader timeout, for a dead host
	FalseAlarms     atomic.Uint64 // number of times a host that seemed dead was not

	// Set by New and never modified.
	cfg      Config
	timeouts Timeouts
	replica  *raftstate.Replica
	raft     *raft.Raft
	self     raft.ServerID

	// Failure detection.
	wake         chan struct{}             // see Wake
	electedAt    atomic.Pointer[time.Time] // see ElectedAt
	polledAt     atomic.Pointer[time.Time] // see PolledAt
	falseAlarmAt atomic.Pointer[time.Time] // nil if there has been none
	delays       delayMeter
	backlog      backlogMeter

	timerRestarts int // number of times restartRaftTimer has restarted the timer

	// Campaign state.
	hasMajority     atomic.Bool               // see Rank.HasMajority
	outrankedSince  atomic.Pointer[time.Time] // nil unless outranked in the last poll; see outrankedTooLong
	callingElection atomic.Bool               // true while Campaign is running
	electionTerm    atomic.Uint64             // term of the last election called by Campaign
	campaignMu      sync.Mutex                // held while calling an election
	candidates      candidateTracker
	requests        requestGroup

	stopTransferFailed atomic.Bool // see TransferBeforeStop

	mu            sync.Mutex    // guards the fields below
	suspicion     *Suspicion    // may be out of date; use currentSuspicion
	nextSuspicion chan struct{} // closed and replaced whenever a suspicion is raised
}

// New returns a new Elections. Call Start to launch its goroutines.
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
	e.polledAt.Store(new(time.Time))
	return e
}

// Start launches the background goroutines, which exit when ctx is done.
func (e *Elections) Start(ctx context.Context) {
	e.cfg.Tasks.Go(func() { e.watchLeader(ctx) })
	e.cfg.Tasks.Go(func() { e.replaceLeaders(ctx) })
	e.cfg.Tasks.Go(func() { e.watchSilence(ctx) })
}

// Observe must be called whenever raft's state or leader changes. It does not block.
func (e *Elections) Observe(o *raft.Observation) {
	e.Wake()
	if state, ok := o.Data.(raft.RaftState); ok && state == raft.Leader {
		e.electedAt.Store(new(clock.Now()))
	}
}

// ElectedAt returns when this node was last elected, or the zero time if it never was.
func (e *Elections) ElectedAt() time.Time { return *e.electedAt.Load() }
