package kv_test

import (
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// expired reports whether a session has expired by trying to renew it. It works on a copy of the
// state to avoid keeping the session alive.
func (s *story) expired(id byte) bool {
	s.t.Helper()
	probe := story{t: s.t, m: restored(s.t, s.m), term: s.term}
	return probe.session(kv.OpRenewSession, id) == kv.StatusSessionUnknown
}

// The clock only advances when an entry is applied, and uses the time recorded by the leader.
func TestTimePassesInApply(t *testing.T) {
	s := newStory(t)
	s.open(1)

	s.pass(timeout)
	for range 1000 {
		s.m.Advance(s.m.Index()+1, s.term) // raft's internal entries
	}
	if s.expired(1) {
		t.Error("session expired even though no entry advanced the clock")
	}

	s.do(put("a", "v"))
	if !s.expired(1) {
		t.Error("session did not expire after an entry advanced the clock to its timeout")
	}
}

// A new leader continues from the current cluster time, regardless of its own clock.
func TestNewLeaderGoesOnWithTheClock(t *testing.T) {
	s := newStory(t)
	s.open(1)

	for range 3 { // each term lasts a third of the timeout
		s.term, s.elapsed = s.term+1, 0
		s.do(put("a", "v"))
		if s.expired(1) {
			t.Fatal("session expired early after a leader change")
		}
		s.pass(timeout / 3)
		s.do(put("a", "v"))
	}

	if !s.expired(1) {
		t.Error("session did not expire after three terms that add up to its timeout")
	}
}

// An entry that was created in one term but logged in another must not advance the clock.
func TestEntryOfAnotherTermMovesNoTime(t *testing.T) {
	s := newStory(t)
	s.open(1)

	for _, made := range []uint64{s.term - 1, s.term + 1} {
		data := encode(&kv.Entry{Term: made, Elapsed: 10 * timeout, Commands: []kv.Command{put("a", "v")}})
		follow(t, s.m, []logged{{s.term, data}})
	}
	if s.expired(1) {
		t.Error("an entry from a different term advanced the clock and expired the session")
	}
	s.holds("a", "v") // the write is still executed

	s.pass(timeout)
	s.do(put("a", "v"))
	if !s.expired(1) {
		t.Error("session did not expire; the clock stopped after an entry from a different term")
	}
}

// Entries can be logged out of order, but the clock must never go backwards or overflow.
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
	if !s.expired(1) {
		t.Error("session 1 did not expire after its timeout")
	}
	if s.expired(2) {
		t.Error("session 2 expired early; the clock went backwards before it was opened")
	}

	for _, absurd := range []uint64{^uint64(0), 1 << 62} {
		s.elapsed = absurd
		s.do(put("a", "v"))
		if s.expired(2) {
			t.Errorf("an elapsed time of %d expired session 2, want that time ignored", absurd)
		}
	}
}
