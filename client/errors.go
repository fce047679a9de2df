package client

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
)

// These errors are for [errors.Is].
var (
	// ErrNotFound means that a key does not exist.
	ErrNotFound = errors.New("the key does not exist")
	// ErrConditionFailed means that a condition does not hold, and nothing was written. The field Failed
	// of the Error lists the conditions.
	ErrConditionFailed = errors.New("a condition failed")
	// ErrUnavailable means that no server has served the request before the timeout, or before the
	// context ended. Unless the error is also ErrOutcomeUnknown, nothing was written.
	ErrUnavailable = errors.New("the cluster is unavailable")
	// ErrOutcomeUnknown comes with ErrUnavailable, and means that the write may have been executed, or
	// may still be. Read the key before you repeat a write that must not happen twice.
	ErrOutcomeUnknown = errors.New("the outcome of the write is unknown")
	// ErrLockHeld means that another client, or another goroutine, holds the lock.
	ErrLockHeld = errors.New("another client holds the lock")
	// ErrLockLost means that another client may have held the lock before it was released.
	ErrLockLost = errors.New("the lock was lost")
)

var errTooOld = errors.New("the position of the watch is too old")

// Error is a server's refusal of a request. [errors.As] finds an *Error in the errors of this package.
type Error struct {
	Status  int               // of HTTP
	Code    string            // as in docs/reference/errors.md, such as "forbidden"; empty if the server is not dengine
	Message string            // for people
	Failed  []FailedCondition // with ErrConditionFailed: the conditions that do not hold
}

// FailedCondition is a condition of a transaction that does not hold.
type FailedCondition struct {
	Key  string
	ETag uint64 // that the key has instead; 0 if the key does not exist
}

// Error returns the message, or the code if there is no message.
func (e *Error) Error() string { return cmp.Or(e.Message, e.Code) }

// Is reports whether target is the error of this package that stands for the code.
func (e *Error) Is(target error) bool {
	switch e.Code {
	case "key_not_found":
		return target == ErrNotFound
	case "precondition_failed":
		return target == ErrConditionFailed
	case "too_old":
		return target == errTooOld
	}
	return false
}

// refusal returns the error in a response.
func refusal(resp response) *Error {
	var problem struct {
		Error, Message string
		Failed         []wireItem
	}
	_ = json.Unmarshal(resp.body, &problem) // the errors of a proxy are not JSON
	e := &Error{Status: resp.status, Code: problem.Error}
	e.Message = cmp.Or(problem.Message, fmt.Sprintf("%d %s", resp.status, http.StatusText(resp.status)))
	if resp.isWithdrawn && e.Code == "client_left" { // the server's message would blame the caller
		e.Message = "the server could not execute the write in time and dropped it; the cluster may have no leader"
	}
	for i, w := range problem.Failed {
		it := w.item()
		e.Failed = append(e.Failed, FailedCondition{Key: it.Key, ETag: it.ETag})
		if i < 3 {
			e.Message += fmt.Sprintf(" (key %.100q)", it.Key)
		}
	}
	return e
}

// unexpected returns the error for a response that dengine would not send.
func unexpected(fault string) error {
	return fmt.Errorf("unexpected response (%s): the server may not be dengine; check the url", fault)
}
