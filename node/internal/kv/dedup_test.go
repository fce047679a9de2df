package kv_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// A fixture applies commands one at a time to a machine with small limits and a manual clock.
type fixture struct {
	t       *testing.T
	m       *kv.Machine
	term    uint64
	elapsed uint64
}

// These are the fixture's limits. Times are in arbitrary units.
const (
	sessionTimeout = 60
	keyWindow      = 100
	maxSessions    = 3
	maxKeys        = 4
)

func smallLimits() kv.Limits {
	return kv.Limits{
		MaxSessions:    maxSessions,
		SessionTimeout: sessionTimeout,
		MaxKeys:        maxKeys,
		MaxKeyBytes:    1 << 20,
		KeyWindow:      keyWindow,
	}
}

func newFixture(t *testing.T, limits ...func(*kv.Limits)) *fixture {
	t.Helper()
	t.Parallel()
	f := &fixture{t: t, m: new(kv.Machine), term: 1}
	f.setLimits(limits...)
	return f
}

// setLimits applies an OpTermStart with smallLimits, as modified by opts.
func (f *fixture) setLimits(opts ...func(*kv.Limits)) {
	f.t.Helper()
	l := smallLimits()
	for _, opt := range opts {
		opt(&l)
	}
	f.apply(kv.Command{Op: kv.OpTermStart, Limits: l})
}

// apply applies c in its own entry.
func (f *fixture) apply(c kv.Command) kv.Result {
	f.t.Helper()
	data := encode(&kv.Entry{Term: f.term, Elapsed: f.elapsed, Commands: []kv.Command{c}})
	return applyLog(f.t, f.m, []logEntry{{f.term, data}})[0]
}

// advance moves the leader's clock forward. The machine sees the new time with the next entry.
func (f *fixture) advance(d uint64) { f.elapsed += d }

func (f *fixture) open(id byte) kv.Status { return f.session(kv.OpOpenSession, id) }

func (f *fixture) session(op kv.Op, id byte) kv.Status {
	f.t.Helper()
	return f.apply(kv.Command{Op: op, ID: kv.DedupID{Session: kv.SessionID{id}}}).Status
}

// wantResult applies c and checks the result's Status and Replayed fields.
func (f *fixture) wantResult(c kv.Command, status kv.Status, replayed bool) kv.Result {
	f.t.Helper()
	r := f.apply(c)
	name := fmt.Sprintf("write %s=%.20s (session %d, sequence %d, idempotency key %q)",
		c.Key, c.Value, c.ID.Session[0], c.ID.Sequence, c.ID.Key)
	if r.Status != status {
		f.t.Errorf("%s: status = %s, want %s", name, statusNames[r.Status], statusNames[status])
	}
	if r.Replayed != replayed {
		f.t.Errorf("%s: treated as a retry = %t, want %t", name, r.Replayed, replayed)
	}
	return r
}

var statusNames = map[kv.Status]string{
	kv.StatusOK:              "StatusOK",
	kv.StatusPrecondition:    "StatusPrecondition",
	kv.StatusFull:            "StatusFull",
	kv.StatusKeyReused:       "StatusKeyReused",
	kv.StatusOverQuota:       "StatusOverQuota",
	kv.StatusNotANumber:      "StatusNotANumber",
	kv.StatusTooManyKeys:     "StatusTooManyKeys",
	kv.StatusResponseDropped: "StatusResponseDropped",
	kv.StatusSessionUnknown:  "StatusSessionUnknown",
	kv.StatusSequenceReused:  "StatusSequenceReused",
	kv.StatusConflict:        "StatusConflict",
	kv.StatusLate:            "StatusLate",
}

// wantSessions checks how many sessions and responses are stored, including expired ones.
func (f *fixture) wantSessions(sessions, responses int) {
	f.t.Helper()
	usage := f.m.Usage()
	if usage.Sessions != sessions {
		f.t.Errorf("stored sessions = %d, want %d", usage.Sessions, sessions)
	}
	if usage.Responses != responses {
		f.t.Errorf("stored responses = %d, want %d", usage.Responses, responses)
	}
}

func (f *fixture) wantValue(key, value string) {
	f.t.Helper()
	if it, _ := f.m.Get([]byte(key)); string(it.Value) != value {
		f.t.Errorf("value of %q = %q, want %q", key, it.Value, value)
	}
}

// inSession returns c with the given session and sequence number.
func inSession(c kv.Command, id byte, seq uint64) kv.Command {
	c.ID.Session, c.ID.Sequence = kv.SessionID{id}, seq
	return c
}

// withIdempotencyKey returns c with the given idempotency key and a fingerprint derived from its
// value.
func withIdempotencyKey(c kv.Command, key string) kv.Command {
	c.ID.Key = []byte(key)
	copy(c.ID.Fingerprint[:], c.Value)
	return c
}

func ifAbsent() kv.Condition { return kv.Condition{Kind: kv.CondAbsent} }

// A retry returns the complete original result without being executed.
func TestRetryReturnsOriginalResult(t *testing.T) {
	f := newFixture(t)
	f.open(1)

	for name, w := range map[string]kv.Command{
		"session":          inSession(put("s", "old"), 1, 1),
		"key":              withIdempotencyKey(put("k", "old"), "id"),
		"delete":           inSession(del("none"), 1, 2),
		"failed condition": inSession(put("s", "x", kv.Condition{Kind: kv.CondMatch, Revs: []uint64{99}}), 1, 3),
	} {
		first := f.apply(w)
		for range 3 {
			f.apply(put("s", "new"))
			f.apply(put("k", "new"))
			f.apply(put("none", "new"))

			retry := f.apply(w)
			if !retry.Replayed {
				t.Errorf("%s: retry returned %+v, want a replay of the stored result", name, retry)
			}
			if retry.Replayed = false; retry != first {
				t.Errorf("%s: retry returned %+v, want the first result %+v", name, retry, first)
			}
			f.wantValue("s", "new")
			f.wantValue("k", "new")
			f.wantValue("none", "new")
		}
	}
}

// A sequence number belongs to the first write that uses it. A different write with the same number
// is rejected without seeing the first one's result, even after a snapshot, while genuine retries
// still succeed.
func TestReusedSequenceNumberIsRejected(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	match := func(revs ...uint64) kv.Condition { return kv.Condition{Kind: kv.CondMatch, Revs: revs} }
	writes := []kv.Command{
		put("a", "bc"), put("ab", "c"), put("a", ""),
		put("a", "bc", match(1)), put("a", "bc", match(1, 2)), put("a", "bc", ifAbsent()),
		del("a"), del("a", match(1)), del("b"),
	}

	for range 2 {
		for i, first := range writes {
			number := uint64(10 + i)
			f.apply(inSession(first, 1, number))
			for j, w := range writes {
				r := f.apply(inSession(w, 1, number))
				if want := i == j; r.Replayed != want {
					t.Errorf("write %d, sent with the sequence number of write %d: treated as a retry = %t, want %t", j, i, r.Replayed, want)
				}
				if got, want := r.Status == kv.StatusSequenceReused, i != j; got != want {
					t.Errorf("write %d, sent with the sequence number of write %d: rejected = %t, want %t", j, i, got, want)
				}
			}
		}
		f.m = roundTrip(t, f.m)
	}

	// A result stored under the idempotency key is returned even if the sequence number was reused.
	f.wantResult(withIdempotencyKey(inSession(put("k", "v"), 1, 30), "id"), kv.StatusOK, false)
	f.wantResult(inSession(put("k", "w"), 1, 31), kv.StatusOK, false)
	f.wantResult(withIdempotencyKey(inSession(put("k", "v"), 1, 31), "id"), kv.StatusOK, true)
	f.wantValue("k", "w")
}

func TestRetriesAndRejectionsDoNotConsumeRevisions(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	w := withIdempotencyKey(inSession(put("a", "1"), 1, 1), "id")
	first := f.apply(w)

	f.apply(w)
	f.apply(withIdempotencyKey(put("a", "other"), "id"))
	f.apply(inSession(put("a", "2"), 9, 1))
	f.setLimits()

	if next := f.apply(put("a", "3")); next.Rev != first.Rev+1 {
		t.Errorf("write after the retries: got revision %d, want %d", next.Rev, first.Rev+1)
	}
}

// Sequence numbers can arrive in any order, and each one is executed exactly once.
func TestOutOfOrderWritesExecuteOnce(t *testing.T) {
	f := newFixture(t)
	f.open(1)

	order := []uint64{3, 1, 3, 2, 1, 5, 4, 2, 5, kv.Slots}
	seen := make(map[uint64]bool)
	for _, n := range order {
		f.wantResult(inSession(put(fmt.Sprint(n), "v"), 1, n), kv.StatusOK, seen[n])
		seen[n] = true
	}

	for n := range seen {
		if it, _ := f.m.Get(fmt.Append(nil, n)); it.Writes != 1 {
			t.Errorf("the write with sequence number %d was executed %d times, want once", n, it.Writes)
		}
	}
}

func TestUnknownSessionIsRejected(t *testing.T) {
	f := newFixture(t)
	f.wantResult(inSession(put("a", "v"), 1, 1), kv.StatusSessionUnknown, false)
	if got := f.session(kv.OpRenewSession, 1); got != kv.StatusSessionUnknown {
		t.Errorf("renewing an unknown session: got status %d, want StatusSessionUnknown", got)
	}
	if got := f.session(kv.OpCloseSession, 1); got != kv.StatusOK {
		t.Errorf("closing an unknown session: got status %d, want StatusOK", got)
	}
	f.wantValue("a", "")
}

// An expired session cannot be revived, and late writes that use it are not executed.
func TestExpiredSessionRejectsWrites(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	f.wantResult(inSession(put("a", "v"), 1, 1), kv.StatusOK, false)
	f.advance(sessionTimeout - 1)
	f.wantResult(inSession(put("a", "v"), 1, 1), kv.StatusOK, true)

	f.advance(sessionTimeout)
	f.wantResult(inSession(put("a", "late"), 1, 1), kv.StatusSessionUnknown, false)
	f.wantResult(inSession(put("a", "late"), 1, 2), kv.StatusSessionUnknown, false)
	f.setLimits(func(l *kv.Limits) { l.SessionTimeout = 1e9 }) // a longer timeout does not revive it either
	f.wantResult(inSession(put("a", "late"), 1, 1), kv.StatusSessionUnknown, false)
	f.wantValue("a", "v")

	f.wantSessions(0, 0)
}

// fillSessions opens the maximum number of sessions and uses every slot, so that removing them
// takes several entries.
func (f *fixture) fillSessions() {
	for i := range byte(maxSessions) {
		f.open(i)
		for n := range uint64(kv.Slots) {
			f.apply(inSession(put("b", "v"), i, n+1))
		}
	}
}

// A session that has just expired stays expired even if a new leader raises the timeout.
func TestRaisingTimeoutDoesNotReviveExpiredSessions(t *testing.T) {
	f := newFixture(t)
	f.fillSessions()

	f.advance(sessionTimeout)
	f.setLimits(func(l *kv.Limits) { l.SessionTimeout = 1e9 })
	for i := range maxSessions {
		f.wantResult(inSession(put("a", "late"), byte(i), 1), kv.StatusSessionUnknown, false)
	}
	f.wantValue("a", "")
}

// Each entry removes only some of the expired sessions, and a machine restored from a snapshot
// picks the same ones. The rest are treated as expired in the meantime.
func TestExpiredSessionsAreRemovedIncrementally(t *testing.T) {
	f := newFixture(t)
	f.fillSessions()
	f.advance(sessionTimeout)

	late := inSession(put("a", "late"), maxSessions-1, 1)
	for left := maxSessions - 1; left >= 0; left-- {
		other := fixture{t: t, m: roundTrip(t, f.m), term: f.term, elapsed: f.elapsed}
		f.wantResult(late, kv.StatusSessionUnknown, false)
		other.wantResult(late, kv.StatusSessionUnknown, false)
		f.wantSessions(left, left*kv.Slots)
		if f.m.View().Hash() != other.m.View().Hash() {
			t.Errorf("original and restored state machines differ after removing expired sessions")
		}
	}

	if got := f.open(99); got != kv.StatusOK {
		t.Errorf("opening another session: got status %d, want StatusOK", got)
	}
}

func TestClosedSessionRejectsWrites(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	f.wantResult(inSession(put("a", "v"), 1, 1), kv.StatusOK, false)

	f.session(kv.OpCloseSession, 1)
	f.wantResult(inSession(put("a", "late"), 1, 1), kv.StatusSessionUnknown, false)
	f.wantResult(inSession(put("a", "late"), 1, 2), kv.StatusSessionUnknown, false)
	f.wantValue("a", "v")

	if u := f.m.Usage(); u != (kv.Usage{}) {
		t.Errorf("deduplication table usage after closing the session: got %+v, want zero", u)
	}
}

// Writes, retries and renewals all reset a session's timeout.
func TestActivityKeepsSessionAlive(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	for n := range uint64(5) {
		f.advance(sessionTimeout - 1)
		f.wantResult(inSession(put("a", "v"), 1, n+1), kv.StatusOK, false)
		f.advance(sessionTimeout - 1)
		f.wantResult(inSession(put("a", "v"), 1, n+1), kv.StatusOK, true)
		f.advance(sessionTimeout - 1)
		if got := f.session(kv.OpRenewSession, 1); got != kv.StatusOK {
			t.Fatalf("renewal before the timeout: got status %d, want StatusOK", got)
		}
	}
}

func TestSessionKeepsStoredResponsesIfOpenedTwice(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	f.wantResult(inSession(put("a", "v"), 1, 1), kv.StatusOK, false)
	if got := f.open(1); got != kv.StatusOK {
		t.Errorf("reopening an open session: got status %d, want StatusOK", got)
	}
	f.wantResult(inSession(put("a", "v"), 1, 1), kv.StatusOK, true)
}

// A full table rejects new sessions rather than evicting ones that may still see retries.
func TestNewSessionsAreRejectedAtSessionLimit(t *testing.T) {
	f := newFixture(t)
	for id := range byte(maxSessions) {
		f.open(id)
		f.wantResult(inSession(put("a", "v"), id, 1), kv.StatusOK, false)
	}

	for range 3 {
		if got := f.open(99); got != kv.StatusFull {
			t.Errorf("opening one session too many: got status %d, want StatusFull", got)
		}
	}

	for id := range byte(maxSessions) {
		f.wantResult(inSession(put("a", "v"), id, 1), kv.StatusOK, true)
		f.wantResult(inSession(put("a", "w"), id, 2), kv.StatusOK, false) // existing sessions can still write
	}

	f.advance(sessionTimeout)
	if got := f.open(99); got != kv.StatusOK {
		t.Errorf("opening a session after the others have expired: got status %d, want StatusOK", got)
	}
}

// An idempotency key expires a fixed time after the write, regardless of retries.
func TestIdempotencyKeyExpiresAfterRetentionPeriod(t *testing.T) {
	f := newFixture(t)
	w := withIdempotencyKey(put("a", "v"), "id")
	first := f.wantResult(w, kv.StatusOK, false)
	f.advance(keyWindow - 1)
	f.wantResult(w, kv.StatusOK, true)

	f.advance(1)
	if r := f.wantResult(w, kv.StatusOK, false); r.Rev == first.Rev {
		t.Errorf("after its idempotency key expired, the write returned %+v, want a result with a new revision", r)
	}
	f.advance(keyWindow - 1)
	f.wantResult(w, kv.StatusOK, true) // the second write started a new window
}

func TestIdempotencyKeyCannotBeReusedForDifferentWrite(t *testing.T) {
	f := newFixture(t)
	f.wantResult(withIdempotencyKey(put("a", "v"), "id"), kv.StatusOK, false)
	f.wantResult(withIdempotencyKey(put("a", "other"), "id"), kv.StatusKeyReused, false)
	f.wantValue("a", "v")
	f.wantResult(withIdempotencyKey(put("a", "v"), "id"), kv.StatusOK, true)

	f.advance(keyWindow)
	f.wantResult(withIdempotencyKey(put("a", "other"), "id"), kv.StatusOK, false)
}

func TestDifferentClientsCanUseSameIdempotencyKey(t *testing.T) {
	f := newFixture(t)
	mine := withIdempotencyKey(put("a", "mine"), "id")
	mine.ID.Scope[0] = 1
	f.wantResult(mine, kv.StatusOK, false)
	f.wantResult(withIdempotencyKey(put("a", "shared"), "id"), kv.StatusOK, false)
	f.wantResult(mine, kv.StatusOK, true)
	f.wantValue("a", "shared")
}

// A full table rejects new idempotency keys rather than evicting unexpired ones.
func TestFullIdempotencyTableRejectsNewKeys(t *testing.T) {
	const perKey = 16 + 256 // size of a record, excluding its key
	for name, limit := range map[string]func(*kv.Limits){
		"entries": func(*kv.Limits) {},
		"bytes":   func(l *kv.Limits) { l.MaxKeys, l.MaxKeyBytes = 1e6, maxKeys*(perKey+6) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, limit)
			key := func(i int) string { return fmt.Sprintf("key-%02d", i) }
			for i := range maxKeys {
				f.wantResult(withIdempotencyKey(put("a", fmt.Sprint(i)), key(i)), kv.StatusOK, false)
				f.advance(1)
			}

			for range 3 {
				f.wantResult(withIdempotencyKey(put("a", "x"), key(99)), kv.StatusFull, false)
				f.wantResult(put("b", "y"), kv.StatusOK, false) // writes without an idempotency key are unaffected
			}

			for i := range maxKeys {
				f.wantResult(withIdempotencyKey(put("a", fmt.Sprint(i)), key(i)), kv.StatusOK, true)
			}
			f.wantValue("a", fmt.Sprint(maxKeys-1))

			f.advance(keyWindow - maxKeys) // expire the first key
			f.wantResult(withIdempotencyKey(put("a", "x"), key(99)), kv.StatusOK, false)
			f.wantResult(withIdempotencyKey(put("a", "x"), key(98)), kv.StatusFull, false)
			f.wantResult(withIdempotencyKey(put("a", "1"), key(1)), kv.StatusOK, true)
		})
	}
}

// The space used by expired keys is available immediately, even if there are more of them than an
// entry normally removes.
func TestExpiredIdempotencyKeysMakeRoomForNewOnes(t *testing.T) {
	const numKeys = 5000
	long := strings.Repeat("k", kv.MaxIdempotencyKeyBytes)
	f := newFixture(t, func(l *kv.Limits) { l.MaxKeys, l.MaxKeyBytes = 1e6, numKeys*(16+256+4) })
	for i := range numKeys {
		f.wantResult(withIdempotencyKey(put("a", "v"), fmt.Sprintf("%04d", i)), kv.StatusOK, false)
	}
	f.wantResult(withIdempotencyKey(put("a", "v"), long), kv.StatusFull, false)

	f.advance(keyWindow)
	cmds := make([]kv.Command, 4000)
	for i := range cmds {
		cmds[i] = withIdempotencyKey(put("a", "v"), fmt.Sprintf("%0*d", kv.MaxIdempotencyKeyBytes, i))
	}
	e := kv.Entry{Term: f.term, Elapsed: f.elapsed, Commands: cmds}

	capacity := numKeys * (16 + 256 + 4) / (16 + 256 + kv.MaxIdempotencyKeyBytes)
	for i, r := range f.m.Apply(f.m.Index()+1, f.term, &e, nil) {
		want := kv.StatusOK
		if i >= capacity {
			want = kv.StatusFull
		}
		if r.Status != want {
			t.Fatalf("write %d to a table with room for %d idempotency keys returned %+v, want a result with status %d", i, capacity, r, want)
		}
	}
}

// Each entry removes a limited number of expired records. The rest are treated as expired in the
// meantime.
func TestExpiredIdempotencyKeysAreRemovedIncrementally(t *testing.T) {
	const numKeys = 3000
	f := newFixture(t, func(l *kv.Limits) { l.MaxKeys = 1e6 })
	for i := range numKeys {
		f.apply(withIdempotencyKey(put("a", "v"), fmt.Sprint(i)))
	}

	f.advance(keyWindow)
	f.wantResult(withIdempotencyKey(put("a", "v"), fmt.Sprint(numKeys-1)), kv.StatusOK, false)
	if got := f.m.Usage().Keys; got != numKeys-1024 {
		t.Errorf("%d of %d idempotency keys remain after applying one log entry, want %d", got, numKeys, numKeys-1024)
	}

	for range 3 {
		f.apply(put("a", "v"))
	}
	if got := f.m.Usage().Keys; got != 1 {
		t.Errorf("%d idempotency keys remain after applying four log entries, want 1", got)
	}
}

// If a write has both a sequence number and an idempotency key, either one is enough to find its
// result.
func TestRetryIsRecognizedBySequenceNumberOrIdempotencyKey(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	f.open(2)
	both := withIdempotencyKey(inSession(put("a", "v"), 1, 1), "id")
	first := f.wantResult(both, kv.StatusOK, false)

	wantReplay := func(desc string, c kv.Command) {
		t.Helper()
		r := f.wantResult(c, kv.StatusOK, true)
		if r.Replayed = false; r != first {
			t.Errorf("%s: got %+v, want the first result %+v", desc, r, first)
		}
	}

	wantReplay("retry by sequence number", inSession(put("a", "v"), 1, 1))
	wantReplay("retry by key", withIdempotencyKey(put("a", "v"), "id"))
	wantReplay("retry by key in another session", withIdempotencyKey(inSession(put("a", "v"), 2, 1), "id"))
	f.session(kv.OpCloseSession, 1)
	wantReplay("retry by key after closing the session", both)
}

// A result found by idempotency key is also stored under the retry's sequence number, where it
// outlives the key.
func TestSessionRemembersResultAfterIdempotencyKeyExpires(t *testing.T) {
	f := newFixture(t, func(l *kv.Limits) { l.SessionTimeout = 1e9 })
	f.open(1)
	first := f.wantResult(withIdempotencyKey(put("a", "v"), "id"), kv.StatusOK, false)
	both := withIdempotencyKey(inSession(put("a", "v"), 1, 1), "id")
	f.wantResult(both, kv.StatusOK, true)

	f.advance(keyWindow)
	if r := f.wantResult(both, kv.StatusOK, true); r.Index != first.Index {
		t.Errorf("after the idempotency key expired, the retry returned %+v, want the same Index as in %+v", r, first)
	}
	f.wantResult(withIdempotencyKey(put("a", "v"), "id"), kv.StatusOK, false)
}

// If a write is rejected because the key table is full, retries with the same sequence number are
// rejected too, even once space is available.
func TestRejectedWriteStaysRejectedWhenRetriedInSession(t *testing.T) {
	f := newFixture(t, func(l *kv.Limits) { l.SessionTimeout, l.MaxKeys = 1e9, 1 })
	f.open(1)
	f.wantResult(withIdempotencyKey(put("a", "v"), "id"), kv.StatusOK, false)
	full := withIdempotencyKey(inSession(put("a", "x"), 1, 1), "other")
	reused := withIdempotencyKey(inSession(put("a", "y"), 1, 2), "id")
	f.wantResult(full, kv.StatusFull, false)
	f.wantResult(reused, kv.StatusKeyReused, false)

	f.advance(keyWindow)
	f.wantResult(full, kv.StatusFull, true)
	f.wantResult(reused, kv.StatusKeyReused, true)
	f.wantValue("a", "v")
}

// A result can be found by idempotency key even if the sequence number is rejected. If the key is
// unknown, the write is rejected without being executed.
func TestIdempotencyKeyWorksDespiteInvalidSequenceNumber(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	f.apply(inSession(put("c", "v"), 1, kv.Slots+5))
	f.wantResult(withIdempotencyKey(put("a", "v"), "id"), kv.StatusOK, false)

	for status, rejected := range map[kv.Status]kv.Command{
		kv.StatusSessionUnknown:  inSession(kv.Command{}, 9, 1),
		kv.StatusResponseDropped: inSession(kv.Command{}, 1, 5),
	} {
		withSequence := func(c kv.Command) kv.Command {
			return inSession(c, rejected.ID.Session[0], rejected.ID.Sequence)
		}
		f.wantResult(withSequence(withIdempotencyKey(put("a", "v"), "id")), kv.StatusOK, true)
		f.wantResult(withSequence(withIdempotencyKey(put("a", "late"), "new")), status, false)
		f.wantResult(withSequence(withIdempotencyKey(put("a", "late"), "id")), status, false)
	}

	f.wantValue("a", "v")
	f.wantResult(withIdempotencyKey(put("b", "late"), "new"), kv.StatusOK, false) // the rejected write did not use up the key
}

// When the table is nearly full, only the client with the most keys is rejected, and only until its
// keys expire.
func TestOnlyClientWithMostIdempotencyKeysIsThrottled(t *testing.T) {
	t.Parallel()
	m := new(kv.Machine)
	limits := kv.DefaultLimits()
	limits.MaxKeys = 8
	apply(m, kv.Command{Op: kv.OpTermStart, Limits: limits})

	id := func(scope byte, key int) kv.DedupID {
		return kv.DedupID{Scope: kv.Scope{scope}, Key: fmt.Append(nil, key)}
	}
	check := func(when string, m *kv.Machine, want ...bool) {
		t.Helper()
		for scope, want := range want {
			newID := id(byte(scope), 100)
			if got := m.ExceedsShare(&newID); got != want {
				t.Errorf("%s: client %d has too many idempotency keys = %v, want %v", when, scope, got, want)
			}
		}
	}

	for i, scope := range []byte{1, 1, 1, 2, 2} {
		c := put("k", "v")
		c.ID = id(scope, i)
		apply(m, c)
	}
	check("five of eight keys", m, false, false, false)

	c := put("k", "v")
	c.ID = id(0, 0)
	apply(m, c)
	check("six of eight keys", m, false, true, false)
	check("restored", roundTrip(t, m), false, true, false)

	m.Apply(m.Index()+1, 1, &kv.Entry{Term: 1, Elapsed: limits.KeyWindow}, nil)
	check("expired", m, false, false, false)

	for i := range 6 {
		c.ID = id(0, i)
		apply(m, c)
	}
	check("six keys without a scope", m, true, false, false)
}
