package retry

import "time"

// PendingRead describes a read that is waiting for a backend's response. Failing over executes the
// read a second time, so we do it when the backend is hung but not when it is merely slow.
type PendingRead struct {
	Unusable       bool          // the backend is down or cannot serve the read, and another one can
	Receiving      bool          // the response body has started to arrive
	HasAlternative bool          // an untried backend is ready and not hung
	Age            time.Duration // time since the attempt started
	Idle           time.Duration // time since the backend last answered any request, capped at Age
	ProbeAge       time.Duration // age of the pending probe, or zero if there is none
	AttemptTimeout time.Duration // Settings.ReadAttemptTimeout, extended for slow nodes
}

// A Step is the next action for a pending read.
type Step uint8

const (
	StepWait     Step = iota // keep waiting
	StepProbe                // probe the backend, since it has not responded for a while
	StepFailOver             // fail over because the backend cannot serve the read
	StepHung                 // fail over because the backend is hung
)

// Next returns the action to take for the read.
func (r PendingRead) Next() Step {
	limit := r.HungAfter()

	// A large response can fill a slow link and make the backend's checks time out, but it would do the
	// same to the next backend.
	isProgressing := r.Receiving && r.Idle < limit

	switch {
	case r.Unusable && !isProgressing:
		return StepFailOver
	case !r.HasAlternative || r.Idle < limit/2:
		return StepWait
	case r.ProbeAge == 0:
		return StepProbe
	case r.Idle >= limit && r.ProbeAge >= limit/2:
		return StepHung
	}
	return StepWait
}

// HungAfter returns how long the backend can go without answering any request before it is
// considered hung. The limit grows with the age of the read.
func (r PendingRead) HungAfter() time.Duration { return max(r.AttemptTimeout, r.Age/4) }
