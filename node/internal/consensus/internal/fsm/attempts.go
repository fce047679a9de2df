package fsm

import (
	"errors"
	"sync"

	"github.com/dengine/dengine/node/internal/kv"
)

var (
	// ErrLost means that an attempt was not executed and never will be.
	ErrLost = errors.New("the attempt was lost")
	// ErrSkipped means that this node cannot tell whether an attempt was executed.
	ErrSkipped = errors.New("this node loaded a snapshot in place of the log entries that would show the outcome")
)

// An Outcome is the final result of an attempt.
type Outcome struct {
	Result kv.Result
	Err    error // ErrLost or ErrSkipped
}

// attemptTracker tracks this node's attempts until their outcome is known; see kv.Attempt.
type attemptTracker struct {
	mu      sync.Mutex
	term    uint64 // term of the last applied entry
	pending map[kv.Attempt]chan Outcome
}

// Expect returns a channel that will receive the attempt's outcome. The outcome is sent before the
// deciding entry's index is published. Call Expect before sending the attempt, and call Forget when
// done.
func (f *FSM) Expect(a kv.Attempt) <-chan Outcome {
	t := &f.attempts
	t.mu.Lock()
	defer t.mu.Unlock()

	outcome := make(chan Outcome, 1)
	t.pending[a] = outcome
	if a.Term < t.term {
		t.decide(a, Outcome{Err: ErrLost})
	}
	return outcome
}

// Forget stops waiting for an attempt.
func (f *FSM) Forget(a kv.Attempt) {
	f.attempts.mu.Lock()
	defer f.attempts.mu.Unlock()
	delete(f.attempts.pending, a)
}

// decide delivers an attempt's outcome if anyone is waiting for it. t.mu must be held.
func (t *attemptTracker) decide(a kv.Attempt, o Outcome) {
	if outcome := t.pending[a]; outcome != nil {
		outcome <- o
		delete(t.pending, a)
	}
}

// entryApplied resolves the attempts that an entry decides. Terms never decrease within a log, so
// the first entry of a term settles all attempts from earlier terms.
func (t *attemptTracker) entryApplied(term uint64, commands []kv.Command, results []kv.Result) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if term > t.term {
		t.term = term
		for a := range t.pending {
			if a.Term < term {
				t.decide(a, Outcome{Err: ErrLost})
			}
		}
	}

	for i := 0; i < len(commands) && len(t.pending) > 0; i++ {
		o := Outcome{Result: results[i]}
		if o.Result.Status == kv.StatusLate { // logged in the wrong term
			o = Outcome{Err: ErrLost}
		}
		t.decide(commands[i].Attempt, o)
	}
}

// skipAll fails all pending attempts after a snapshot has replaced the state.
func (t *attemptTracker) skipAll(term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.term = term
	for a := range t.pending {
		t.decide(a, Outcome{Err: ErrSkipped})
	}
}
