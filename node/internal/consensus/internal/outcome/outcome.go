// Package outcome defines the errors for failed requests, which say whether a write was applied and why
// a request was rejected. They are used throughout the consensus layer and exported by package consensus.
package outcome

import (
	"errors"
	"fmt"
)

// The error of a failed write wraps exactly one of these two.
var (
	ErrNotApplied = errors.New("the write was not applied")
	ErrUnknown    = errors.New("the outcome of the write is unknown")
)

// These errors say why a request was refused.
var (
	ErrNotLeader  = errors.New("this node is not the leader")
	ErrNoLeader   = errors.New("no leader is known")
	ErrOverloaded = errors.New("too many writes are waiting")
	ErrKeyShare   = errors.New("the deduplication table is nearly full, and this client holds the most idempotency keys")
	ErrClosed     = errors.New("the node is shutting down")
	ErrStarting   = errors.New("the node is starting")
	ErrBehind     = errors.New("timed out waiting for the node to apply the requested index")
	// ErrLeaderUnreachable means that the leader's appends reach the node, but the node cannot
	// connect to the leader.
	ErrLeaderUnreachable = errors.New("the node cannot connect to the leader")
	// ErrOutOfService means that the node must not serve: see role.Reporter.SetOutOfService.
	ErrOutOfService = errors.New("the node is out of service")
)

// NotApplied wraps ErrNotApplied and why.
func NotApplied(why error) error { return fmt.Errorf("%w: %w", ErrNotApplied, why) }

// Unknown wraps ErrUnknown and why.
func Unknown(why error) error { return fmt.Errorf("%w: %w", ErrUnknown, why) }

// NoLeader wraps ErrNoLeader and why. A node also returns it while its raft still leads, but
// cannot write or reaches no majority.
func NoLeader(why error) error { return fmt.Errorf("%w: %w", ErrNoLeader, why) }
