package engine

import (
	"errors"
	"fmt"

	"github.com/dengine/dengine/node/internal/validate"
)

// A request can fail with these errors as well as the ones in package consensus. Errors from writes
// also wrap exactly one of consensus.ErrNotApplied and consensus.ErrOutcomeUnknown.
var (
	// ErrQuotaExceeded means that a write would grow the data beyond Config.MaxDataBytes.
	ErrQuotaExceeded = errors.New("this write would exceed the quota")
	// ErrNotANumber means that an addition in a transaction overflowed, or that the existing value
	// is not a decimal number.
	ErrNotANumber = errors.New("add requires a decimal number without spaces or a trailing line break, " +
		"and the sum must fit in 64 bits")
	// ErrNotYet is returned by a transaction's function to wait until something it read changes.
	ErrNotYet = errors.New("the transaction is waiting for a change")
	// ErrContended means that a transaction kept conflicting with other writes until it timed out.
	ErrContended = errors.New("the transaction kept conflicting with other writes")
	// ErrBadInput means that an argument is invalid. The message says which one.
	ErrBadInput = validate.ErrBadInput
	// ErrTooLarge means that a key, value or list exceeds its limit. The message gives the size and
	// the limit.
	ErrTooLarge = validate.ErrTooLarge
)

// These errors are returned when a write is rejected because of its deduplication ID.
var (
	ErrSessionUnknown    = errors.New("the session has expired, was closed, or never existed")
	ErrResponseDropped   = errors.New("the cluster no longer has the response to this sequence number")
	ErrSequenceReused    = errors.New("the sequence number was used for another write")
	ErrDeduplicationFull = errors.New("the cluster has reached its limit for sessions, idempotency keys or stored responses")
	ErrKeyReused         = errors.New("the idempotency key was used for a different request, or its series has moved on to a higher number")
)

// Explain formats an error message for clients by appending the node's name, its term and the cause
// to msg.
func (n *Node) Explain(msg string, cause error) string {
	return fmt.Sprintf("%s (node %s, term %d: %v)", msg, n.cfg.Name, n.Group.Term(), cause)
}
