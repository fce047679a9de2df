package engine

import (
	"errors"
	"fmt"

	"github.com/dengine/dengine/node/internal/input"
)

// Reasons why a node rejects a request, besides those of package consensus. Each error of a write also
// wraps exactly one of consensus.ErrNotApplied and consensus.ErrUnknown.
var (
	// ErrQuotaExceeded means that a write would raise the data beyond Config.MaxDataBytes.
	ErrQuotaExceeded = errors.New("this write would exceed the quota")
	// ErrNotANumber means that a transaction adds to a value that is not a decimal number, or overflows.
	ErrNotANumber = errors.New("add requires a decimal number without spaces or a trailing line break, " +
		"and the sum must fit in 64 bits")
	// ErrNotYet is returned by a transaction's function to wait until something it read changes.
	ErrNotYet = errors.New("the transaction is waiting for a change")
	// ErrContended means that a transaction has had conflicts for too long.
	ErrContended = errors.New("the transaction kept conflicting with other writes")
	ErrBadInput  = input.ErrBadInput // an argument is invalid; the message names it
	ErrTooLarge  = input.ErrTooLarge // a key, a value or a list exceeds its limit; the message has both
)

// Reasons why the cluster rejects a write because of its deduplication id.
var (
	ErrSessionUnknown    = errors.New("the session has expired, was closed, or never existed")
	ErrResponseDropped   = errors.New("the cluster no longer has the response to this sequence number")
	ErrSequenceReused    = errors.New("the sequence number was used for another write")
	ErrDeduplicationFull = errors.New("the cluster has reached its limit for sessions, idempotency keys or stored responses")
	ErrKeyReused         = errors.New("the idempotency key was used for a different request, or its series has moved on to a higher number")
)

// Explain returns an error message for clients: msg, followed by the name of this node, its term
// and the cause.
func (n *Node) Explain(msg string, cause error) string {
	return fmt.Sprintf("%s (node %s, term %d: %v)", msg, n.cfg.ID, n.Group.Term(), cause)
}
