package engine

import (
	"errors"
	"fmt"

	"github.com/dengine/dengine/node/internal/consensus/fsm"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/dengine/dengine/node/internal/input"
)

// Outcomes of a write that failed. Each error of a write wraps exactly one of them.
var (
	// ErrNotApplied means that this call has not executed the write, and will not. An earlier call
	// that returned ErrUnknown may still have. The write can be sent again, to any node. A session
	// stores refusals such as ErrQuotaExceeded, and replays them for the same sequence number.
	ErrNotApplied = replica.ErrNotApplied
	// ErrUnknown means that the write may have been executed, or may still be.
	ErrUnknown = replica.ErrUnknown
)

// Reasons why a node rejects a request.
var (
	ErrNotLeader  = replica.ErrNotLeader  // only the leader accepts this request: Node.Report names it
	ErrNoLeader   = replica.ErrNoLeader   // there is no leader, or it reaches no majority: try again shortly
	ErrOverloaded = replica.ErrOverloaded // too many writes are waiting: try again later
	ErrClosed     = replica.ErrClosed     // Close or Drain was called: use another node
	ErrStarting   = replica.ErrStarting   // the node does not serve requests yet: see Node.WaitReady
	// ErrBehind means that this node has not applied ReadOptions.MinIndex in time. Try again, or
	// use another node.
	ErrBehind = replica.ErrBehind
	// ErrLeaderUnreachable means that this node cannot connect to the leader, and so cannot serve
	// linearizable reads. Use another node.
	ErrLeaderUnreachable = replica.ErrLeaderUnreachable
	// ErrOutOfService means that this node must not serve requests, because it was removed from its
	// cluster, or because another cluster has succeeded its own. Use another node. Report.Reason
	// tells operators what to do.
	ErrOutOfService = replica.ErrOutOfService
	// ErrQuotaExceeded means that a write would raise the data beyond Config.MaxDataBytes.
	ErrQuotaExceeded = errors.New("the quota has no room for this write")
	// ErrNotANumber means that a transaction adds to a value that is no decimal number, or overflows.
	ErrNotANumber = errors.New("add needs a decimal number, and a sum that fits in 64 bits")
	// ErrNotYet is what the function of a transaction returns to wait for a change of what it has
	// read.
	ErrNotYet = errors.New("the transaction waits for a change")
	// ErrInterrupted means that the caller of AwaitChange has interrupted the wait.
	ErrInterrupted = fsm.ErrInterrupted
	// ErrContended means that a transaction has had conflicts for too long.
	ErrContended = errors.New("other writes have changed what the transaction read")
	ErrBadInput  = input.ErrBadInput // an argument is invalid; the message names it
	ErrTooLarge  = input.ErrTooLarge // a key, a value or a list exceeds its limit; the message has both
)

// Reasons why a node cannot use its disk.
var (
	// ErrDiskStuck means that a write to the log has taken longer than Config.DiskTimeout so far.
	ErrDiskStuck = storage.ErrDiskStuck
	// ErrNoRoom means that the log must not grow until a snapshot or a compaction has freed disk
	// space. If the disk fills up while neither is in progress, the append fails and the node ends.
	ErrNoRoom = storage.ErrNoRoom
)

// Reasons why the cluster rejects a write because of its identity.
var (
	ErrSessionUnknown   = errors.New("the session has expired, was closed, or never existed")
	ErrSequenceAnswered = errors.New("the cluster no longer has the response to this sequence number")
	ErrSequenceReused   = errors.New("the sequence number was used for another write")
	ErrIdentitiesFull   = errors.New("the cluster has reached its limit for sessions, idempotency keys or kept responses")
	ErrKeyShare         = replica.ErrKeyShare // one client has too many of the idempotency keys
	ErrKeyReused        = errors.New("the idempotency key was used for another request")
)

// Explain returns an error message for clients: msg, followed by the name of this node, its term
// and the cause.
func (n *Node) Explain(msg string, cause error) string {
	term := uint64(0)
	if n.hasRaft.Load() {
		term = n.raft.CurrentTerm()
	}
	return fmt.Sprintf("%s (node %s, term %d: %v)", msg, n.cfg.ID, term, cause)
}
