package policy

import "time"

// ReadWait is the state of a read that waits for a backend. A read that leaves a slow backend is
// executed twice, so it only leaves a backend that hangs.
type ReadWait struct {
	Unusable       bool          // the backend fails its checks or cannot serve the read, and another one can
	HasAlternative bool          // another backend is ready and does not hang, and the read has not been there
	Age            time.Duration // of the attempt
	Silence        time.Duration // time since the last response of the backend to any request, but at most Age
	ProbeAge       time.Duration // how long the balancer's own probe has waited there; 0: there is none
	AttemptTimeout time.Duration // Settings.ReadAttemptTimeout, or more for a slow node
}

// Step says what a waiting read does next.
type Step uint8

const (
	StepWait  Step = iota // wait
	StepProbe             // send a probe to the backend, which has sent no response for a while
	StepLeave             // try another backend, because this one cannot serve the read
	StepHung              // try another backend, because this one hangs
)

// Next returns what the read does next.
func (w ReadWait) Next() Step {
	limit := w.HungAfter()
	switch {
	case w.Unusable:
		return StepLeave
	case !w.HasAlternative || w.Silence < limit/2:
		return StepWait
	case w.ProbeAge == 0:
		return StepProbe
	case w.Silence >= limit && w.ProbeAge >= limit/2:
		return StepHung
	}
	return StepWait
}

// HungAfter returns how long the backend may send no response at all before it counts as hung. The
// time grows with the age of the read.
func (w ReadWait) HungAfter() time.Duration { return max(w.AttemptTimeout, w.Age/4) }
