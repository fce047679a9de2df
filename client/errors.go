package client

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"
)

// These errors are for [errors.Is].
var (
	// ErrConditionFailed means that a condition does not hold, and nothing was written. From
	// Client.Lock, it means that another client holds the lock.
	ErrConditionFailed error = Error{Code: "precondition_failed"}
	// ErrUnavailable means that no server has decided the request before the timeout, or before the
	// context ended. The outcome of a write is unknown: it may have been executed, or may still be.
	ErrUnavailable = errors.New("no server has decided the request")
	// ErrLockLost means that another client may have held the lock before it was released.
	ErrLockLost = errors.New("the lock was lost")
)

var (
	errKeyNotFound = Error{Code: "key_not_found"}
	errTooOld      = Error{Code: "too_old"}
)

// Error is a server's refusal of a request. [errors.As] finds it in the errors of this package.
type Error struct {
	Status  int    // of HTTP
	Code    string // as in docs/api.md, such as "forbidden"; empty if the server is not dengine
	Message string // for people
}

// Error returns the message, or the code if there is no message.
func (e Error) Error() string { return cmp.Or(e.Message, e.Code) }

// Is reports whether target is an Error that has only a code, and the same one.
func (e Error) Is(target error) bool { return target == Error{Code: e.Code} }

// outagePause keeps a client with a short timeout from filling its log during an outage.
const outagePause = 250 * time.Millisecond

// outlast reports whether err is an outage that a wait goes on after. If so, it logs the error and
// pauses.
func outlast(ctx context.Context, key string, err error) bool {
	if ctx.Err() != nil || !errors.Is(err, ErrUnavailable) {
		return false
	}
	slog.WarnContext(ctx, "dengine is unavailable, trying again", "key", key, "error", err)
	sleep(ctx, outagePause)
	return true
}
