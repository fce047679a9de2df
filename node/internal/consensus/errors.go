package consensus

import (
	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/reconfig"
	"github.com/dengine/dengine/node/internal/disk/storage"
)

// Outcomes of a failed write. Every write error wraps exactly one of them.
var (
	// ErrNotApplied means that this call did not execute the write and never will, although an
	// earlier call that returned ErrOutcomeUnknown may have. The write can be retried on any node.
	// Note that a session stores rejections such as quota errors, and replays them for the same
	// sequence number.
	ErrNotApplied = outcome.ErrNotApplied
	// ErrOutcomeUnknown means that the write may have been executed, or may be executed later.
	ErrOutcomeUnknown = outcome.ErrOutcomeUnknown
)

// NotApplied returns an error that wraps both ErrNotApplied and cause.
func NotApplied(cause error) error { return outcome.NotApplied(cause) }

// Unknown returns an error that wraps both ErrOutcomeUnknown and cause.
func Unknown(cause error) error { return outcome.Unknown(cause) }

// Reasons for rejecting a request.
var (
	ErrNotLeader        = outcome.ErrNotLeader        // the request must go to the leader; see Group.Report
	ErrNoLeader         = outcome.ErrNoLeader         // there is no leader, or it cannot reach a majority; retry shortly
	ErrOverloaded       = outcome.ErrOverloaded       // too many writes are queued; retry later
	ErrKeyShareExceeded = outcome.ErrKeyShareExceeded // the client holds too many idempotency keys
	ErrClosed           = outcome.ErrClosed           // Close or Drain was called; use another node
	ErrStarting         = outcome.ErrStarting         // the node is not serving requests yet

	// ErrBehind means that this node did not apply the requested log index in time. Retry, or use
	// another node.
	ErrBehind = outcome.ErrBehind
	// ErrLeaderUnreachable means that this node cannot connect to the leader, and so cannot serve
	// linearizable reads. Use another node.
	ErrLeaderUnreachable = outcome.ErrLeaderUnreachable
	// ErrOutOfService means that this node must not serve requests because it has been removed or
	// its cluster has been superseded. Use another node. Report.Reason tells the operator what to
	// do.
	ErrOutOfService = outcome.ErrOutOfService
	// ErrInterrupted is returned by State.AwaitChange when the caller interrupts the wait.
	ErrInterrupted = fsm.ErrInterrupted
)

// Disk errors.
var (
	// ErrDiskStalled means that a log write has been in flight for longer than Config.DiskTimeout,
	// or that the leader is stepping aside because of such writes.
	ErrDiskStalled = storage.ErrDiskStalled
	// ErrNoSpace means that the log cannot grow until a snapshot or the operator frees up disk space.
	ErrNoSpace = storage.ErrNoSpace
)

// ErrHasData means that Restore was called on a node that is not empty.
var ErrHasData = reconfig.ErrHasData
