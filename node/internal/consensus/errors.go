package consensus

import (
	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/roster"
	"github.com/dengine/dengine/node/internal/disk/storage"
)

// Outcomes of a write that failed. Each error of a write wraps exactly one of them.
var (
	// ErrNotApplied means that this call has not executed the write, and will not. An earlier call
	// that returned ErrUnknown may still have. The write can be sent again, to any node. A session
	// stores refusals such as that of the quota, and replays them for the same sequence number.
	ErrNotApplied = outcome.ErrNotApplied
	// ErrUnknown means that the write may have been executed, or may still be.
	ErrUnknown = outcome.ErrUnknown
)

// NotApplied returns an error that wraps ErrNotApplied and why.
func NotApplied(why error) error { return outcome.NotApplied(why) }

// Unknown returns an error that wraps ErrUnknown and why.
func Unknown(why error) error { return outcome.Unknown(why) }

// Reasons why a node rejects a request.
var (
	ErrNotLeader  = outcome.ErrNotLeader  // only the leader accepts this request: Group.Report names it
	ErrNoLeader   = outcome.ErrNoLeader   // there is no leader, or it reaches no majority: try again shortly
	ErrOverloaded = outcome.ErrOverloaded // too many writes are waiting: try again later
	ErrKeyShare   = outcome.ErrKeyShare   // one client has too many of the idempotency keys
	ErrClosed     = outcome.ErrClosed     // Close or Drain was called: use another node
	ErrStarting   = outcome.ErrStarting   // the node does not serve requests yet
	// ErrBehind means that this node has not applied a log index in time. Try again, or use another
	// node.
	ErrBehind = outcome.ErrBehind
	// ErrLeaderUnreachable means that this node cannot connect to the leader, and so cannot serve
	// linearizable reads. Use another node.
	ErrLeaderUnreachable = outcome.ErrLeaderUnreachable
	// ErrOutOfService means that this node must not serve requests, because it was removed from its
	// cluster, or because another cluster has succeeded its own. Use another node. Report.Reason
	// tells operators what to do.
	ErrOutOfService = outcome.ErrOutOfService
	// ErrInterrupted means that the caller of State.AwaitChange has interrupted the wait.
	ErrInterrupted = fsm.ErrInterrupted
)

// Reasons why a node cannot use its disk.
var (
	// ErrDiskStuck means that a write to the log has taken longer than Config.DiskTimeout so far,
	// or that the leader steps aside after such writes.
	ErrDiskStuck = storage.ErrDiskStuck
	// ErrNoRoom means that the log must not grow until a snapshot or a compaction has freed disk
	// space. If the disk fills up while neither is in progress, the append fails and the node stops.
	ErrNoRoom = storage.ErrNoRoom
)

// ErrHasData means that Restore was called on a node that is not empty.
var ErrHasData = roster.ErrHasData
