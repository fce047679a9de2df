package client

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
)

// Use [errors.Is] to check for these errors.
var (
	// ErrNotFound means that a key does not exist.
	ErrNotFound = errors.New("the key does not exist")

	// ErrConditionFailed means that a condition was not met and nothing was written. The Failed field
	// of the accompanying Error lists the conditions that failed.
	ErrConditionFailed = errors.New("a condition failed")

	// ErrUnavailable means that no server handled the request before the timeout expired or the context
	// was done. Nothing was written unless the error also matches ErrOutcomeUnknown.
	ErrUnavailable = errors.New("the cluster is unavailable")

	// ErrOutcomeUnknown accompanies ErrUnavailable when the write may have been executed or may yet be,
	// which includes any write whose response the client cannot interpret. It cannot overwrite the same
	// client's later writes, but it can follow a read. To retry a write that must not happen twice, read
	// the key and pass its ETag to If.
	ErrOutcomeUnknown = errors.New("the outcome of the write is unknown")

	// ErrLockHeld means that another client or goroutine holds the lock.
	ErrLockHeld = errors.New("another client holds the lock")

	// ErrLockLost means that the lock was lost before it was released, so another client may have
	// acquired it.
	ErrLockLost = errors.New("the lock was lost")
)

var (
	errTooOld          = errors.New("the position of the watch is too old")
	errOtherCluster    = errors.New("the balancer's backends form another cluster")
	errWrongOrigin     = errors.New("the address leads to another cluster")
	errKeyReused       = errors.New("the write's series has moved on")
	errNoRoomForSeries = errors.New("the cluster has no room for a new series")
)

// Error is returned when a server rejects a request. Use [errors.As] to extract an *Error from the
// errors that this package returns.
type Error struct {
	Status  int           // HTTP status code
	Code    string        // see docs/reference/errors.md, e.g. "forbidden"; empty if the server is not dengine
	Message string        // human-readable description
	Failed  []FailedCheck // set for ErrConditionFailed
}

// FailedCheck describes a transaction check, such as [If] or [IfAbsent], that did not pass.
type FailedCheck struct {
	Key  string
	ETag uint64 // the key's actual ETag, or 0 if it does not exist
}

// Error returns the message, or the code if there is no message.
func (e *Error) Error() string { return cmp.Or(e.Message, e.Code) }

// Is reports whether target is the sentinel error that corresponds to e.Code.
func (e *Error) Is(target error) bool {
	switch e.Code {
	case "key_not_found":
		return target == ErrNotFound
	case "precondition_failed":
		return target == ErrConditionFailed
	case "too_old":
		return target == errTooOld
	case "other_cluster":
		return target == errOtherCluster
	case "wrong_origin":
		return target == errWrongOrigin
	case "idempotency_key_reused":
		return target == errKeyReused
	case "deduplication_full", "idempotency_share_exceeded":
		return target == errNoRoomForSeries
	}
	return false
}

// errorCodeRE matches the codes in dengine's error responses.
var errorCodeRE = regexp.MustCompile(`^[a-z_]+$`)

// parseError converts an error response to an Error.
func parseError(resp response) *Error {
	var body struct {
		Error, Message string
		Failed         []jsonItem
	}
	_ = json.Unmarshal(resp.body, &body) // a proxy's error page may not be JSON

	e := &Error{Status: resp.status, Code: body.Error}
	e.Message = cmp.Or(body.Message, fmt.Sprintf("%d %s", resp.status, http.StatusText(resp.status)))
	if resp.withdrawn && e.Code == "client_left" { // the server's message would blame the caller
		e.Message = "the server could not execute the write in time and dropped it; the cluster may have no leader"
	}

	for i, w := range body.Failed {
		it := w.decode()
		e.Failed = append(e.Failed, FailedCheck{Key: it.Key, ETag: it.ETag})
		if i < 3 {
			e.Message += fmt.Sprintf(" (key %.100q)", it.Key)
		}
	}
	return e
}

// unexpectedResponse returns the error for a response that cannot have come from dengine.
func unexpectedResponse(reason string) error {
	return fmt.Errorf("unexpected response (%s): the server may not be dengine; check the url or DENGINE_URL", reason)
}

// unknownOutcome returns the error for a write whose response cannot be interpreted. A proxy may have
// forwarded the write, and then altered or replaced the response.
func (r request) unknownOutcome(reason error) error {
	switch {
	case r.isNoop:
		return reason
	case r.idempotencyKey == "":
		// This is a lock or registration, which would retry ErrUnavailable forever.
		return fmt.Errorf("%w: %w", ErrOutcomeUnknown, reason)
	}
	return fmt.Errorf("%w, and %w: %w", ErrUnavailable, ErrOutcomeUnknown, reason)
}
