// Package outcome defines the errors for failed requests, which say whether a write was applied and why
// a request was rejected. They are used throughout the consensus layer and exported by package consensus.
package outcome

import (
	"errors"
	"fmt"
)

// Every write error wraps exactly one of these.
var (
	ErrNotApplied     = errors.New("the write was not applied")
	ErrOutcomeUnknown = errors.New("the outcome of the write is unknown")
)

// Reasons for rejecting a request.
var (
	ErrNotLeader        = errors.New("this node is not the leader")
	ErrNoLeader         = errors.New("no leader is known")
	ErrOverloaded       = errors.New("too many writes are waiting")
	ErrKeyShareExceeded = errors.New("the deduplication table is nearly full, and this client has used its share")
	ErrClosed           = errors.New("the node is shutting down")
	ErrStarting         = errors.New("the node is starting")
	ErrBehind           = errors.New("timed out waiting for the node to apply the requested index")
	// ErrLeaderUnreachable means that the node is receiving the leader's appends but cannot connect
	// to it.
	ErrLeaderUnreachable = errors.New("the node cannot connect to the leader")
	// ErrOutOfService means that the node must not serve requests; see package standing.
	ErrOutOfService = errors.New("the node is out of service")
)

// NotApplied returns an error that wraps both ErrNotApplied and cause.
func NotApplied(cause error) error { return fmt.Errorf("%w: %w", ErrNotApplied, cause) }

// Unknown returns an error that wraps both ErrOutcomeUnknown and cause.
func Unknown(cause error) error { return fmt.Errorf("%w: %w", ErrOutcomeUnknown, cause) }

// NoLeader returns an error that wraps both ErrNoLeader and cause. It is also used when the local
// raft is still the leader but cannot write or reach a majority.
func NoLeader(cause error) error { return fmt.Errorf("%w: %w", ErrNoLeader, cause) }
