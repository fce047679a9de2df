package kv_test

import (
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// expired reports whether a session has expired by trying to renew it. It works on a copy of the
// state to avoid keeping the session alive.
func (f *fixture) expired(id byte) bool {
	f.t.Helper()
	probe := fixture{t: f.t, m: roundTrip(f.t, f.m), term: f.term}
	return probe.session(kv.OpRenewSession, id) == kv.StatusSessionUnknown
}

// The clock only advances when an entry is applied, and uses the time recorded by the leader.
func TestSessionExpiryDependsOnlyOnTimestampsInLog(t *testing.T) {
	f := newFixture(t)
	f.open(1)

	f.advance(sessionTimeout)
	for range 1000 {
		f.m.Advance(f.m.Index()+1, f.term) // raft's internal entries
	}
	if f.expired(1) {
		t.Error("session expired after log entries that have no timestamp, want it still open")
	}

	f.apply(put("a", "v"))
	if !f.expired(1) {
		t.Error("session is still open after a log entry timestamped at its deadline, want it expired")
	}
}

// A new leader continues from the current cluster time, regardless of its own clock.
func TestExpiryClockContinuesAcrossLeaderChanges(t *testing.T) {
	f := newFixture(t)
	f.open(1)

	for range 3 { // each term lasts a third of the timeout
		f.term, f.elapsed = f.term+1, 0
		f.apply(put("a", "v"))
		if f.expired(1) {
			t.Fatal("session expired early after a leader change")
		}
		f.advance(sessionTimeout / 3)
		f.apply(put("a", "v"))
	}

	if !f.expired(1) {
		t.Error("session is still open although its timeout elapsed over three Raft terms")
	}
}

// An entry that was created in one term but logged in another must not advance the clock.
func TestExpiryClockIgnoresTimestampFromAnotherTerm(t *testing.T) {
	f := newFixture(t)
	f.open(1)

	for _, createdIn := range []uint64{f.term - 1, f.term + 1} {
		data := encode(&kv.Entry{Term: createdIn, Elapsed: 10 * sessionTimeout, Commands: []kv.Command{put("a", "v")}})
		applyLog(t, f.m, []logEntry{{f.term, data}})
	}
	if f.expired(1) {
		t.Error("an entry from a different term advanced the clock and expired the session")
	}
	f.wantValue("a", "v") // the write is still executed

	f.advance(sessionTimeout)
	f.apply(put("a", "v"))
	if !f.expired(1) {
		t.Error("session did not expire; the clock stopped after an entry from a different term")
	}
}

// Entries can be logged out of order, but the clock must never go backwards or overflow.
func TestExpiryClockNeverGoesBackwards(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	f.advance(sessionTimeout - 1)
	f.apply(put("a", "v"))

	f.elapsed = 0
	f.apply(put("a", "v"))
	f.open(2)

	f.elapsed = sessionTimeout
	f.apply(put("a", "v"))
	if !f.expired(1) {
		t.Error("session 1 did not expire after its timeout")
	}
	if f.expired(2) {
		t.Error("session 2 expired early; the clock went backwards before it was opened")
	}

	for _, absurd := range []uint64{^uint64(0), 1 << 62} {
		f.elapsed = absurd
		f.apply(put("a", "v"))
		if f.expired(2) {
			t.Errorf("session 2 expired because of a log entry with timestamp %d, which should have been ignored", absurd)
		}
	}
}
