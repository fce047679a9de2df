package kv_test

import (
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// expired reports whether a session has expired. It renews the session on a copy of the state,
// since a renewal keeps a session alive.
func (s *story) expired(id byte) bool {
	s.t.Helper()
	probe := story{t: s.t, m: restored(s.t, s.m), term: s.term}
	return probe.session(kv.OpRenewSession, id) == kv.StatusSessionUnknown
}

// Only entries move the clock, by the time that their leader measured.
func TestTimePassesInApply(t *testing.T) {
	s := newStory(t)
	s.open(1)
	s.pass(timeout)
	for range 1000 {
		s.m.Advance(s.m.Index()+1, s.term) // entries that are not ours
	}
	if s.expired(1) {
		t.Error("the clock moved without an entry")
	}
	s.do(put("a", "v"))
	if !s.expired(1) {
		t.Error("the leader's entry did not move the clock")
	}
}

// The time of a new leader is added to the cluster clock, whatever its own clock shows.
func TestNewLeaderGoesOnWithTheClock(t *testing.T) {
	s := newStory(t)
	s.open(1)
	for range 3 { // a third of the timeout in each term
		s.term, s.elapsed = s.term+1, 0
		s.do(put("a", "v"))
		if s.expired(1) {
			t.Fatal("a new leader moved the clock")
		}
		s.pass(timeout / 3)
		s.do(put("a", "v"))
	}
	if !s.expired(1) {
		t.Error("the time of earlier terms is lost")
	}
}

// An entry that was made in one term and logged in another one does not move the clock.
func TestEntryOfAnotherTermMovesNoTime(t *testing.T) {
	s := newStory(t)
	s.open(1)
	for _, made := range []uint64{s.term - 1, s.term + 1} {
		data := encode(&kv.Entry{Term: made, Elapsed: 10 * timeout, Commands: []kv.Command{put("a", "v")}})
		follow(t, s.m, []logged{{s.term, data}})
	}
	if s.expired(1) {
		t.Error("the entry moved the clock")
	}
	s.holds("a", "v") // it is executed all the same
	s.pass(timeout)
	s.do(put("a", "v"))
	if !s.expired(1) {
		t.Error("the entry stopped the clock")
	}
}

// Entries may enter the log in another order than they were made. The clock never goes back, and
// does not overflow.
func TestTimeNeverGoesBack(t *testing.T) {
	s := newStory(t)
	s.open(1)
	s.pass(timeout - 1)
	s.do(put("a", "v"))
	s.elapsed = 0
	s.do(put("a", "v"))
	s.open(2)
	s.elapsed = timeout
	s.do(put("a", "v"))
	if !s.expired(1) || s.expired(2) {
		t.Errorf("session 1 expired: %v, session 2 expired: %v, want true and false", s.expired(1), s.expired(2))
	}
	for _, absurd := range []uint64{^uint64(0), 1 << 62} {
		s.elapsed = absurd
		s.do(put("a", "v"))
		if s.expired(2) {
			t.Errorf("an elapsed time of %d expired session 2, want that time ignored", absurd)
		}
	}
}
