package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
)

// An errorMapping describes how a node error is reported over HTTP.
type errorMapping struct {
	err     error
	status  int
	code    string
	message string
}

const unavailable = http.StatusServiceUnavailable

// Codes of the errors that depend on the state of a key.
const (
	codeKeyNotFound        = "key_not_found"
	codePreconditionFailed = "precondition_failed"
)

// errorMappings maps node errors to HTTP responses. Order matters: if an error matches several
// entries, the first one wins.
var errorMappings = []errorMapping{
	{engine.ErrSessionUnknown, http.StatusConflict, protocol.CodeSessionUnknown,
		"unknown session; open a new one, but note that " +
			"unanswered writes in the old session may have been applied"},
	{engine.ErrResponseDropped, http.StatusConflict, "response_dropped",
		"the response to this sequence number was discarded because its slot now holds a higher one; " +
			"read the key before writing again"},
	{engine.ErrNotANumber, http.StatusConflict, "not_a_number",
		"nothing was written"},
	{txn.ErrReadOnly, http.StatusInternalServerError, "handler_failed",
		"this route's handler tried to write during a read; use a method such as POST for requests that write"},
	{engine.ErrContended, unavailable, "contended",
		"other writes keep changing the keys that this route reads; try again, " +
			"or search the node's log for 'slow transaction' to see which keys"},
	{consensus.ErrHeld, unavailable, "key_held",
		"this write would delay the rest of its batch; send it in a separate request"},
	{engine.ErrSequenceReused, http.StatusUnprocessableEntity, "sequence_reused",
		"this sequence number was used for a different write; reuse a number only to retry the same write"},
	{engine.ErrDeduplicationFull, unavailable, protocol.CodeDeduplicationFull,
		"the deduplication table is full; try again when some entries have expired"},
	{consensus.ErrKeyShareExceeded, unavailable, protocol.CodeKeyShareExceeded,
		"the remaining space for idempotency keys is reserved for series and for other clients; try again when some entries have expired"},
	{engine.ErrKeyReused, http.StatusUnprocessableEntity, "idempotency_key_reused",
		"a different request already used this Idempotency-Key or a higher number in its series; " +
			"it may have been the same operation, so check what it wrote"},
	{engine.ErrQuotaExceeded, http.StatusInsufficientStorage, "quota_exceeded",
		"delete keys, or give the nodes more memory and raise max-data-bytes"},
	{kv.ErrTooOld, http.StatusGone, "too_old",
		"cannot resume from the position in the since parameter"},
	{engine.ErrTooStale, unavailable, "too_stale",
		"this node's state may be older than max_staleness; try another node or raise max_staleness"},
	{engine.ErrWeakerRead, http.StatusForbidden, "consistency_forbidden",
		"omit the consistency parameter or request a stronger level"},
	{consensus.ErrOutcomeUnknown, http.StatusGatewayTimeout, protocol.CodeOutcomeUnknown,
		"the write may or may not have happened; read the key before writing again"},
	{consensus.ErrOutOfService, unavailable, protocol.CodeOutOfService,
		"this node is no longer serving requests; use another node"},
	{consensus.ErrLeaderUnreachable, unavailable, protocol.CodeLeaderUnreachable,
		"this node cannot connect to the leader; use another node"},
	{consensus.ErrNotLeader, unavailable, protocol.CodeNotLeader,
		"send writes to the leader"},
	{consensus.ErrNoLeader, unavailable, protocol.CodeNoLeader,
		"no leader is known at the moment; try again shortly"},
	{consensus.ErrNoSpace, unavailable, "disk_nearly_full",
		"the leader's disk is nearly full; try again shortly, and free up space if this persists"},
	{consensus.ErrOverloaded, unavailable, protocol.CodeOverloaded,
		"too many writes are waiting; slow down and try again"},
	{errNoMemory, unavailable, protocol.CodeOverloaded,
		"this client has used its share of the memory for large requests and responses, " +
			"or that memory is exhausted; read fewer keys or try again later"},
	{consensus.ErrClosed, unavailable, protocol.CodeShuttingDown,
		"this node is shutting down; use another node"},
	{consensus.ErrStarting, unavailable, protocol.CodeStarting,
		"this node is not serving yet; try again shortly or use another node"},
	{consensus.ErrBehind, unavailable, "behind",
		"this node has not caught up to the requested index; try again or use another node"},
	{context.Canceled, unavailable, "timeout",
		"the request was not executed in time and will not be executed later; try again"},
	{context.DeadlineExceeded, unavailable, "timeout",
		"the request was not executed in time and will not be executed later; try again"},
}

// errNoMemory is returned when the memory budget for large requests and responses is exhausted.
var errNoMemory = errors.New("not enough memory for a large request or response")

// Reject returns the response for a client error. The request must not have changed anything.
func (a *API) Reject(err error) Response {
	var problem *protocol.Problem
	switch {
	case err == errWrongCluster: // omit our log index, which is meaningless in the client's cluster
		return Response{Status: errWrongCluster.Status, Problem: errWrongCluster}
	case errors.As(err, &problem):
	case errors.Is(err, engine.ErrTooLarge):
		problem = protocol.NewProblem(http.StatusRequestEntityTooLarge, "too_large", err.Error())
	default:
		problem = protocol.NewProblem(http.StatusBadRequest, protocol.CodeBadRequest, err.Error())
	}
	return Response{Status: problem.Status, Index: a.node.AppliedIndex(), Problem: problem}
}

// Fail returns the response for a request that the node could not serve. If isWrite is true, the
// response also indicates whether the write may have been applied.
func (a *API) Fail(err error, isWrite bool) Response {
	_, isProblem := errors.AsType[*protocol.Problem](err)
	if isProblem || errors.Is(err, engine.ErrBadInput) || errors.Is(err, engine.ErrTooLarge) {
		return a.Reject(err)
	}

	mapping := classifyError(err)
	var body struct {
		protocol.Problem
		Leader healthcheck.Leader `json:"leader,omitzero"`
	}
	if mapping.err == consensus.ErrNotLeader {
		body.Leader = a.node.Group.Report().Leader
		if body.Leader.ID == "" || body.Leader.ID == a.id { // we raced with a leader change
			return a.Fail(fmt.Errorf("%w: %w", consensus.ErrNotApplied, consensus.ErrNoLeader), isWrite)
		}
	}
	body.Code = mapping.code
	body.Message = a.node.Explain(mapping.message, err)

	resp := Response{
		Status:    mapping.status,
		Index:     a.node.AppliedIndex(),
		mediaType: jsonType,
		errorCode: mapping.code,
		Body:      mustJSON(json.Marshal(body)),
	}

	// Unless the engine says otherwise, the write may already be in the log and could still commit.
	if isWrite && !errors.Is(err, consensus.ErrNotApplied) {
		resp.Outcome = protocol.OutcomeUnknown
	}

	needsOtherNode := errors.Is(err, consensus.ErrOutOfService) ||
		errors.Is(err, consensus.ErrNotLeader) ||
		errors.Is(err, consensus.ErrClosed)
	resp.canRetry = resp.Status == unavailable && !needsOtherNode
	return resp
}

// classifyError returns the first entry in errorMappings that matches err, or a generic internal
// error.
func classifyError(err error) errorMapping {
	for _, mapping := range errorMappings {
		if errors.Is(err, mapping.err) {
			return mapping
		}
	}
	return errorMapping{nil, http.StatusInternalServerError, "internal", "the node encountered an internal error"}
}
