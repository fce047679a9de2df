// Package standing decides what a node may do. Components report causes, such as a stalled disk or
// a rival cluster, and ask about duties, such as accepting a write. One table (table.go) says which
// causes block which duties. The package starts no goroutines and does no I/O.
package standing

import "sync/atomic"

// A Standing tracks the causes that apply to a node. Its methods are safe for concurrent use and
// never block.
type Standing struct {
	sources  [len(causes)]atomic.Pointer[source] // nil unless the cause is set or bound
	onChange func(Cause, string)
}

// A source says whether a cause applies.
type source struct {
	check  func() error // if nil, the cause applies until it is cleared
	reason string       // for operators; if empty, the error's text is used
}

// New returns a Standing to which no cause applies. If onChange is not nil, Set calls it with its
// own arguments whenever it sets or clears a cause. onChange may call any method.
func New(onChange func(c Cause, reason string)) *Standing { return &Standing{onChange: onChange} }

// Set makes c apply. reason tells the operator what happened and what to do, and an empty reason
// clears the cause.
func (s *Standing) Set(c Cause, reason string) {
	var next *source
	if reason != "" {
		next = &source{reason: reason}
	}

	old := s.sources[c].Swap(next)
	if changed := (old == nil) != (next == nil); changed && s.onChange != nil {
		s.onChange(c, reason)
	}
}

// Bind makes c apply whenever check returns an error. It is for causes that depend on time or on
// another component's state. check runs for every request, so it must be fast and must not block.
func (s *Standing) Bind(c Cause, check func() error) { s.sources[c].Store(&source{check: check}) }

// When is like Bind, but for a cause that has its own error in the table. reason is as for Set.
func (s *Standing) When(c Cause, reason string, applies func() bool) {
	s.sources[c].Store(&source{reason: reason, check: func() error {
		if applies() {
			return causes[c].err
		}
		return nil
	}})
}

// Check returns nil if the node may perform d, or else the error of the first cause that blocks it.
// It does not allocate on success.
func (s *Standing) Check(d Duty) error {
	_, err := s.first(duties[d].blockers...)
	return err
}

// Reason is like Check but returns the explanation for operators, or "" if the node may perform d.
func (s *Standing) Reason(d Duty) string {
	reason, err := s.first(duties[d].blockers...)
	if reason == "" && err != nil {
		return err.Error()
	}
	return reason
}

// Has reports whether any of the given causes applies. To decide whether the node may act, use Check.
func (s *Standing) Has(list ...Cause) bool {
	_, err := s.first(list...)
	return err != nil
}

// first returns the reason and error of the first cause in list that applies.
func (s *Standing) first(list ...Cause) (reason string, err error) {
	for _, c := range list {
		src := s.sources[c].Load()
		if src == nil {
			continue
		}
		if src.check == nil {
			return src.reason, causes[c].err
		}
		if err := src.check(); err != nil {
			return src.reason, err
		}
	}
	return "", nil
}
