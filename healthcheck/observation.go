package healthcheck

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"
)

// Status says how a check ended.
type Status uint8

// With any status other than Up, the backend is down.
const (
	Unchecked Status = iota // no check has ended yet
	Up                      // it reported its role
	NoRole                  // it answered as neither the primary nor a replica; see NoRoleError
	Refused                 // its port is closed, as after a crash or during a graceful shutdown
	TimedOut                // it, or its whole host, was silent
	WrongKind               // it is not the kind of service that Checks specifies
	Failed                  // anything else, such as a reset or a database that is not running
)

// ShowsRole reports whether the backend said which role it has, even if it has none.
func (s Status) ShowsRole() bool { return s == Up || s == NoRole }

// Observation is what a check saw.
type Observation struct {
	Status   Status
	Report   Report   // the zero value unless the backend is Up
	Evidence Evidence // may be set even if it is not
	Err      error    // why the backend is down
	// Took is a dengine node's response time for a periodic check. It is zero for all other
	// observations.
	Took time.Duration
}

// Failure returns the Observation for a check that failed with err.
func Failure(err error) Observation {
	o := Observation{Status: Failed, Err: err}
	switch {
	case errors.As(err, new(NoRoleError)):
		o.Status = NoRole
	case errors.Is(err, syscall.ECONNREFUSED):
		o.Status = Refused
	case isDeadline(err), errors.Is(err, syscall.EHOSTUNREACH):
		o.Status = TimedOut
	case o.Mismatch() != nil:
		o.Status = WrongKind
	}
	return o
}

// outcome returns the Observation for a check that produced either r or err.
func outcome(r Report, err error) Observation {
	if err != nil {
		return Failure(err)
	}
	return Observation{Status: Up, Report: r}
}

// Mismatch returns ErrNotNode or ErrUnexpectedNode if the Status is WrongKind, and nil otherwise.
func (o Observation) Mismatch() error {
	for _, mismatch := range []error{ErrNotNode, ErrUnexpectedNode} {
		if errors.Is(o.Err, mismatch) {
			return mismatch
		}
	}
	return nil
}

func isDeadline(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
}

// NoRoleError is the error for a backend that responds but is neither a primary nor a replica. Its text
// includes the status codes.
type NoRoleError string

// Error implements error.
func (e NoRoleError) Error() string { return string(e) }

// These errors are returned when a backend is not the kind of service that [Checks] specifies.
var (
	// ErrNotNode indicates that a dengine node was expected, but something else responded.
	ErrNotNode = errors.New("the backend is not a dengine node; " +
		"if the backends are another service, pass --primary-path with a path that only their leader answers with 200")
	// ErrUnexpectedNode indicates that another service was expected, but a dengine node responded.
	ErrUnexpectedNode = errors.New("the backend is a dengine node; if all backends are, remove --primary-path")
)

// These errors accompany a [NoRoleError] when its likely cause is known.
var (
	// ErrNoPrimaryPath indicates that a backend does not appear to implement the primary path.
	ErrNoPrimaryPath = errors.New("the leader must answer that path with 200 and the other backends with 503; " +
		"add it to the service or set --primary-path (services without a leader are not supported)")
	// ErrNoReplicaPath indicates that a backend may be a healthy follower, but has no replica path to
	// confirm that.
	ErrNoReplicaPath = errors.New("not the leader; to send reads to followers, " +
		"set --replica-path to a path that healthy followers answer with 200")
	// ErrDenied indicates that a backend answered a check with 401 or 403.
	ErrDenied = errors.New("if the path requires credentials, give dengine-lb valid ones with --health-header")
)

// ErrInvalidReport indicates that a dengine node responded with something other than a Report.
var ErrInvalidReport = errors.New("the node did not report its role")
