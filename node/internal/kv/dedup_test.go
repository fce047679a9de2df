package kv_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// A fixture applies commands one at a time to a machine with small limits and a manual clock.
type story struct {
	t       *testing.T
	m       *kv.Machine
	term    uint64
	elapsed uint64
}

// These are the fixture's limits. Times are in arbitrary units.
const (
	timeout     = 60
	window      = 100
	maxSessions = 3
	maxKeys     = 4
)

func small() kv.Limits {
	return kv.Limits{
		MaxSessions:    maxSessions,
		SessionTimeout: timeout,
		MaxKeys:        maxKeys,
		MaxKeyBytes:    1 << 20,
		KeyWindow:      window,
	}
}

func newStory(t *testing.T, limits ...func(*kv.Limits)) *story {
	t.Helper()
	t.Parallel()
	s := &story{t: t, m: new(kv.Machine), term: 1}
	s.mark(limits...)
	return s
}

// setLimits applies an OpTermStart with smallLimits, as modified by opts.
func (s *story) mark(change ...func(*kv.Limits)) {
	s.t.Helper()
	l := small()
	for _, f := range change {
		f(&l)
	}
	s.do(kv.Command{Op: kv.OpTermStart, Limits: l})
}

// apply applies c in its own entry.
func (s *story) do(c kv.Command) kv.Result {
	s.t.Helper()
	data := encode(&kv.Entry{Term: s.term, Elapsed: s.elapsed, Commands: []kv.Command{c}})
	return follow(s.t, s.m, []logged{{s.term, data}})[0]
}

// advance moves the leader's clock forward. The machine sees the new time with the next entry.
func (s *story) pass(d uint64) { s.elapsed += d }

func (s *story) open(id byte) kv.Status { return s.session(kv.OpOpenSession, id) }

func (s *story) session(op kv.Op, id byte) kv.Status {
	s.t.Helper()
	return s.do(kv.Command{Op: op, ID: kv.DedupID{Session: kv.SessionID{id}}}).Status
}

// wantResult applies c and checks the result's Status and Replayed fields.
func (s *story) want(c kv.Command, status kv.Status, replayed bool) kv.Result {
	s.t.Helper()
	r := s.do(c)
	name := fmt.Sprintf("write %s=%.20s (session %d, sequence %d, idempotency key %q)",
		c.Key, c.Value, c.ID.Session[0], c.ID.Sequence, c.ID.Key)
	if r.Status != status {
		s.t.Errorf("%s: status = %s, want %s", name, statusNames[r.Status], statusNames[status])
	}
	if r.Replayed != replayed {
		s.t.Errorf("%s: Replayed = %t, want %t", name, r.Replayed, replayed)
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
func (s *story) wantSessions(sessions, responses int) {
	s.t.Helper()
	usage := s.m.Usage()
	if usage.Sessions != sessions {
		s.t.Errorf("stored sessions = %d, want %d", usage.Sessions, sessions)
	}
	if usage.Responses != responses {
		s.t.Errorf("stored responses = %d, want %d", usage.Responses, responses)
	}
}

func (s *story) holds(key, value string) {
	s.t.Helper()
	if it, _ := s.m.Get([]byte(key)); string(it.Value) != value {
		s.t.Errorf("value of %q = %q, want %q", key, it.Value, value)
	}
}

// inSession returns c with the given session and sequence number.
func in(c kv.Command, id byte, number uint64) kv.Command {
	c.ID.Session, c.ID.Sequence = kv.SessionID{id}, number
	return c
}

// withIdempotencyKey returns c with the given idempotency key and a fingerprint derived from its
// value.
func under(c kv.Command, key string) kv.Command {
	c.ID.Key = []byte(key)
	copy(c.ID.Fingerprint[:], c.Value)
	return c
}

func ifAbsent() kv.Condition { return kv.Condition{Kind: kv.CondAbsent} }

// A retry returns the complete original result without being executed.
func TestRepeatGetsTheFirstAnswer(t *testing.T) {
	s := newStory(t)
	s.open(1)

	for name, w := range map[string]kv.Command{
		"session":          in(put("s", "old"), 1, 1),
		"key":              under(put("k", "old"), "id"),
		"delete":           in(del("none"), 1, 2),
		"failed condition": in(put("s", "x", kv.Condition{Kind: kv.CondMatch, Revs: []uint64{99}}), 1, 3),
	} {
		first := s.do(w)
		for range 3 {
			s.do(put("s", "new"))
			s.do(put("k", "new"))
			s.do(put("none", "new"))

			again := s.do(w)
			if !again.Replayed {
				t.Errorf("%s: retry returned %+v, want a replay", name, again)
			}
			if again.Replayed = false; again != first {
				t.Errorf("%s: retry returned %+v, want the first result %+v", name, again, first)
			}
			s.holds("s", "new")
			s.holds("k", "new")
			s.holds("none", "new")
		}
	}
}

// A sequence number belongs to the first write that uses it. A different write with the same number
// is rejected without seeing the first one's result, even after a snapshot, while genuine retries
// still succeed.
func TestNumberOfAnotherWrite(t *testing.T) {
	s := newStory(t)
	s.open(1)
	match := func(revs ...uint64) kv.Condition { return kv.Condition{Kind: kv.CondMatch, Revs: revs} }
	writes := []kv.Command{
		put("a", "bc"), put("ab", "c"), put("a", ""),
		put("a", "bc", match(1)), put("a", "bc", match(1, 2)), put("a", "bc", ifAbsent()),
		del("a"), del("a", match(1)), del("b"),
	}

	for range 2 {
		for i, first := range writes {
			number := uint64(10 + i)
			s.do(in(first, 1, number))
			for j, w := range writes {
				r := s.do(in(w, 1, number))
				if want := i == j; r.Replayed != want {
					t.Errorf("write %d reusing write %d's sequence number: Replayed = %t, want %t", j, i, r.Replayed, want)
				}
				if got, want := r.Status == kv.StatusSequenceReused, i != j; got != want {
					t.Errorf("write %d reusing write %d's sequence number: rejected = %t, want %t", j, i, got, want)
				}
			}
		}
		s.m = restored(t, s.m)
	}

	// A result stored under the idempotency key is returned even if the sequence number was reused.
	s.want(under(in(put("k", "v"), 1, 30), "id"), kv.StatusOK, false)
	s.want(in(put("k", "w"), 1, 31), kv.StatusOK, false)
	s.want(under(in(put("k", "v"), 1, 31), "id"), kv.StatusOK, true)
	s.holds("k", "w")
}

func TestRepeatsTakeNoRevision(t *testing.T) {
	s := newStory(t)
	s.open(1)
	w := under(in(put("a", "1"), 1, 1), "id")
	first := s.do(w)

	s.do(w)
	s.do(under(put("a", "other"), "id"))
	s.do(in(put("a", "2"), 9, 1))
	s.mark()

	if next := s.do(put("a", "3")); next.Rev != first.Rev+1 {
		t.Errorf("write after the retries: got revision %d, want %d", next.Rev, first.Rev+1)
	}
}

// Sequence numbers can arrive in any order, and each one is executed exactly once.
func TestNumbersComeInAnyOrder(t *testing.T) {
	s := newStory(t)
	s.open(1)

	order := []uint64{3, 1, 3, 2, 1, 5, 4, 2, 5, kv.Slots}
	seen := make(map[uint64]bool)
	for _, n := range order {
		s.want(in(put(fmt.Sprint(n), "v"), 1, n), kv.StatusOK, seen[n])
		seen[n] = true
	}

	for n := range seen {
		if it, _ := s.m.Get(fmt.Append(nil, n)); it.Writes != 1 {
			t.Errorf("sequence number %d was executed %d times, want once", n, it.Writes)
		}
	}
}

func TestSessionThatWasNeverOpened(t *testing.T) {
	s := newStory(t)
	s.want(in(put("a", "v"), 1, 1), kv.StatusSessionUnknown, false)
	if got := s.session(kv.OpRenewSession, 1); got != kv.StatusSessionUnknown {
		t.Errorf("renewing an unknown session: got status %d, want StatusSessionUnknown", got)
	}
	if got := s.session(kv.OpCloseSession, 1); got != kv.StatusOK {
		t.Errorf("closing an unknown session: got status %d, want StatusOK", got)
	}
	s.holds("a", "")
}

// An expired session cannot be revived, and late writes that use it are not executed.
func TestExpiredSessionExecutesNothing(t *testing.T) {
	s := newStory(t)
	s.open(1)
	s.want(in(put("a", "v"), 1, 1), kv.StatusOK, false)
	s.pass(timeout - 1)
	s.want(in(put("a", "v"), 1, 1), kv.StatusOK, true)

	s.pass(timeout)
	s.want(in(put("a", "late"), 1, 1), kv.StatusSessionUnknown, false)
	s.want(in(put("a", "late"), 1, 2), kv.StatusSessionUnknown, false)
	s.mark(func(l *kv.Limits) { l.SessionTimeout = 1e9 }) // a longer timeout does not revive it either
	s.want(in(put("a", "late"), 1, 1), kv.StatusSessionUnknown, false)
	s.holds("a", "v")

	s.wantSessions(0, 0)
}

// fillSessions opens the maximum number of sessions and uses every slot, so that removing them
// takes several entries.
func (s *story) fill() {
	for i := range byte(maxSessions) {
		s.open(i)
		for n := range uint64(kv.Slots) {
			s.do(in(put("b", "v"), i, n+1))
		}
	}
}

// A session that has just expired stays expired even if a new leader raises the timeout.
func TestLongerTimeoutBringsNoSessionBack(t *testing.T) {
	s := newStory(t)
	s.fill()

	s.pass(timeout)
	s.mark(func(l *kv.Limits) { l.SessionTimeout = 1e9 })
	for i := range maxSessions {
		s.want(in(put("a", "late"), byte(i), 1), kv.StatusSessionUnknown, false)
	}
	s.holds("a", "")
}

// Each entry removes only some of the expired sessions, and a machine restored from a snapshot
// picks the same ones. The rest are treated as expired in the meantime.
func TestSweepOfSessionsIsBounded(t *testing.T) {
	s := newStory(t)
	s.fill()
	s.pass(timeout)

	late := in(put("a", "late"), maxSessions-1, 1)
	for left := maxSessions - 1; left >= 0; left-- {
		other := story{t: t, m: restored(t, s.m), term: s.term, elapsed: s.elapsed}
		s.want(late, kv.StatusSessionUnknown, false)
		other.want(late, kv.StatusSessionUnknown, false)
		s.wantSessions(left, left*kv.Slots)
		if s.m.View().Hash() != other.m.View().Hash() {
			t.Errorf("original and restored machines differ after removing expired sessions")
		}
	}

	if got := s.open(99); got != kv.StatusOK {
		t.Errorf("opening another session: got status %d, want StatusOK", got)
	}
}

func TestClosedSessionExecutesNothing(t *testing.T) {
	s := newStory(t)
	s.open(1)
	s.want(in(put("a", "v"), 1, 1), kv.StatusOK, false)

	s.session(kv.OpCloseSession, 1)
	s.want(in(put("a", "late"), 1, 1), kv.StatusSessionUnknown, false)
	s.want(in(put("a", "late"), 1, 2), kv.StatusSessionUnknown, false)
	s.holds("a", "v")

	if u := s.m.Usage(); u != (kv.Usage{}) {
		t.Errorf("usage after closing the session: got %+v, want zero", u)
	}
}

// Writes, retries and renewals all reset a session's timeout.
func TestUseKeepsASessionAlive(t *testing.T) {
	s := newStory(t)
	s.open(1)
	for n := range uint64(5) {
		s.pass(timeout - 1)
		s.want(in(put("a", "v"), 1, n+1), kv.StatusOK, false)
		s.pass(timeout - 1)
		s.want(in(put("a", "v"), 1, n+1), kv.StatusOK, true)
		s.pass(timeout - 1)
		if got := s.session(kv.OpRenewSession, 1); got != kv.StatusOK {
			t.Fatalf("renewal before the timeout: got status %d, want StatusOK", got)
		}
	}
}

func TestOpenTwice(t *testing.T) {
	s := newStory(t)
	s.open(1)
	s.want(in(put("a", "v"), 1, 1), kv.StatusOK, false)
	if got := s.open(1); got != kv.StatusOK {
		t.Errorf("reopening an open session: got status %d, want StatusOK", got)
	}
	s.want(in(put("a", "v"), 1, 1), kv.StatusOK, true)
}

// A full table rejects new sessions rather than evicting ones that may still see retries.
func TestFullOfSessions(t *testing.T) {
	s := newStory(t)
	for id := range byte(maxSessions) {
		s.open(id)
		s.want(in(put("a", "v"), id, 1), kv.StatusOK, false)
	}

	for range 3 {
		if got := s.open(99); got != kv.StatusFull {
			t.Errorf("opening one session too many: got status %d, want StatusFull", got)
		}
	}

	for id := range byte(maxSessions) {
		s.want(in(put("a", "v"), id, 1), kv.StatusOK, true)
		s.want(in(put("a", "w"), id, 2), kv.StatusOK, false) // existing sessions can still write
	}

	s.pass(timeout)
	if got := s.open(99); got != kv.StatusOK {
		t.Errorf("opening a session after the others have expired: got status %d, want StatusOK", got)
	}
}

// An idempotency key expires a fixed time after the write, regardless of retries.
func TestKeyWindow(t *testing.T) {
	s := newStory(t)
	w := under(put("a", "v"), "id")
	first := s.want(w, kv.StatusOK, false)
	s.pass(window - 1)
	s.want(w, kv.StatusOK, true)

	s.pass(1)
	if r := s.want(w, kv.StatusOK, false); r.Rev == first.Rev {
		t.Errorf("write after the key expired returned %+v, want a new revision", r)
	}
	s.pass(window - 1)
	s.want(w, kv.StatusOK, true) // the second write started a new window
}

func TestKeyOfAnotherRequest(t *testing.T) {
	s := newStory(t)
	s.want(under(put("a", "v"), "id"), kv.StatusOK, false)
	s.want(under(put("a", "other"), "id"), kv.StatusKeyReused, false)
	s.holds("a", "v")
	s.want(under(put("a", "v"), "id"), kv.StatusOK, true)

	s.pass(window)
	s.want(under(put("a", "other"), "id"), kv.StatusOK, false)
}

func TestScopesAreApart(t *testing.T) {
	s := newStory(t)
	mine := under(put("a", "mine"), "id")
	mine.ID.Scope[0] = 1
	s.want(mine, kv.StatusOK, false)
	s.want(under(put("a", "shared"), "id"), kv.StatusOK, false)
	s.want(mine, kv.StatusOK, true)
	s.holds("a", "shared")
}

// A full table rejects new idempotency keys rather than evicting unexpired ones.
func TestFullOfKeys(t *testing.T) {
	const perKey = 16 + 256 // size of a record, excluding its key
	for name, limit := range map[string]func(*kv.Limits){
		"entries": func(*kv.Limits) {},
		"bytes":   func(l *kv.Limits) { l.MaxKeys, l.MaxKeyBytes = 1e6, maxKeys*(perKey+6) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newStory(t, limit)
			key := func(i int) string { return fmt.Sprintf("key-%02d", i) }
			for i := range maxKeys {
				s.want(under(put("a", fmt.Sprint(i)), key(i)), kv.StatusOK, false)
				s.pass(1)
			}

			for range 3 {
				s.want(under(put("a", "x"), key(99)), kv.StatusFull, false)
				s.want(put("b", "y"), kv.StatusOK, false) // writes without an idempotency key are unaffected
			}

			for i := range maxKeys {
				s.want(under(put("a", fmt.Sprint(i)), key(i)), kv.StatusOK, true)
			}
			s.holds("a", fmt.Sprint(maxKeys-1))

			s.pass(window - maxKeys) // expire the first key
			s.want(under(put("a", "x"), key(99)), kv.StatusOK, false)
			s.want(under(put("a", "x"), key(98)), kv.StatusFull, false)
			s.want(under(put("a", "1"), key(1)), kv.StatusOK, true)
		})
	}
}

// The space used by expired keys is available immediately, even if there are more of them than an
// entry normally removes.
func TestExpiredKeysAreNotFull(t *testing.T) {
	const many = 5000
	long := strings.Repeat("k", kv.MaxIDKeyBytes)
	s := newStory(t, func(l *kv.Limits) { l.MaxKeys, l.MaxKeyBytes = 1e6, many*(16+256+4) })
	for i := range many {
		s.want(under(put("a", "v"), fmt.Sprintf("%04d", i)), kv.StatusOK, false)
	}
	s.want(under(put("a", "v"), long), kv.StatusFull, false)

	s.pass(window)
	cmds := make([]kv.Command, 4000)
	for i := range cmds {
		cmds[i] = under(put("a", "v"), fmt.Sprintf("%0*d", kv.MaxIDKeyBytes, i))
	}
	e := kv.Entry{Term: s.term, Elapsed: s.elapsed, Commands: cmds}

	room := many * (16 + 256 + 4) / (16 + 256 + kv.MaxIDKeyBytes)
	for i, r := range s.m.Apply(s.m.Index()+1, s.term, &e, nil) {
		want := kv.StatusOK
		if i >= room {
			want = kv.StatusFull
		}
		if r.Status != want {
			t.Fatalf("command %d (table has space for %d): got %+v, want status %d", i, room, r, want)
		}
	}
}

// Each entry removes a limited number of expired records. The rest are treated as expired in the
// meantime.
func TestSweepIsBounded(t *testing.T) {
	const many = 3000
	s := newStory(t, func(l *kv.Limits) { l.MaxKeys = 1e6 })
	for i := range many {
		s.do(under(put("a", "v"), fmt.Sprint(i)))
	}

	s.pass(window)
	s.want(under(put("a", "v"), fmt.Sprint(many-1)), kv.StatusOK, false)
	if got := s.m.Usage().Keys; got != many-1024 {
		t.Errorf("%d of %d idempotency keys remain after one entry, want %d", got, many, many-1024)
	}

	for range 3 {
		s.do(put("a", "v"))
	}
	if got := s.m.Usage().Keys; got != 1 {
		t.Errorf("%d idempotency keys remain after four entries, want 1", got)
	}
}

// If a write has both a sequence number and an idempotency key, either one is enough to find its
// result.
func TestEitherDedupIDAnswers(t *testing.T) {
	s := newStory(t)
	s.open(1)
	s.open(2)
	both := under(in(put("a", "v"), 1, 1), "id")
	first := s.want(both, kv.StatusOK, false)

	same := func(what string, c kv.Command) {
		t.Helper()
		r := s.want(c, kv.StatusOK, true)
		if r.Replayed = false; r != first {
			t.Errorf("%s: got %+v, want the first result %+v", what, r, first)
		}
	}

	same("retry by sequence number", in(put("a", "v"), 1, 1))
	same("retry by key", under(put("a", "v"), "id"))
	same("retry by key in another session", under(in(put("a", "v"), 2, 1), "id"))
	s.session(kv.OpCloseSession, 1)
	same("retry by key after closing the session", both)
}

// A result found by idempotency key is also stored under the retry's sequence number, where it
// outlives the key.
func TestKeyHitIsKeptUnderTheSession(t *testing.T) {
	s := newStory(t, func(l *kv.Limits) { l.SessionTimeout = 1e9 })
	s.open(1)
	first := s.want(under(put("a", "v"), "id"), kv.StatusOK, false)
	both := under(in(put("a", "v"), 1, 1), "id")
	s.want(both, kv.StatusOK, true)

	s.pass(window)
	if r := s.want(both, kv.StatusOK, true); r.Index != first.Index {
		t.Errorf("retry after the key expired: got %+v, want the index of the first result %+v", r, first)
	}
	s.want(under(put("a", "v"), "id"), kv.StatusOK, false)
}

// If a write is rejected because the key table is full, retries with the same sequence number are
// rejected too, even once space is available.
func TestRefusalIsTheNumbersAnswer(t *testing.T) {
	s := newStory(t, func(l *kv.Limits) { l.SessionTimeout, l.MaxKeys = 1e9, 1 })
	s.open(1)
	s.want(under(put("a", "v"), "id"), kv.StatusOK, false)
	full := under(in(put("a", "x"), 1, 1), "other")
	reused := under(in(put("a", "y"), 1, 2), "id")
	s.want(full, kv.StatusFull, false)
	s.want(reused, kv.StatusKeyReused, false)

	s.pass(window)
	s.want(full, kv.StatusFull, true)
	s.want(reused, kv.StatusKeyReused, true)
	s.holds("a", "v")
}

// A result can be found by idempotency key even if the sequence number is rejected. If the key is
// unknown, the write is rejected without being executed.
func TestKeyAnswersForARefusedNumber(t *testing.T) {
	s := newStory(t)
	s.open(1)
	s.do(in(put("c", "v"), 1, kv.Slots+5))
	s.want(under(put("a", "v"), "id"), kv.StatusOK, false)

	for status, number := range map[kv.Status]kv.Command{
		kv.StatusSessionUnknown:  in(kv.Command{}, 9, 1),
		kv.StatusResponseDropped: in(kv.Command{}, 1, 5),
	} {
		as := func(c kv.Command) kv.Command {
			return in(c, number.ID.Session[0], number.ID.Sequence)
		}
		s.want(as(under(put("a", "v"), "id")), kv.StatusOK, true)
		s.want(as(under(put("a", "late"), "new")), status, false)
		s.want(as(under(put("a", "late"), "id")), status, false)
	}

	s.holds("a", "v")
	s.want(under(put("b", "late"), "new"), kv.StatusOK, false) // the rejected write did not use up the key
}

// When the table is nearly full, only the client with the most keys is rejected, and only until its
// keys expire.
func TestExceedsShare(t *testing.T) {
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
			new := id(byte(scope), 100)
			if got := m.ExceedsShare(&new); got != want {
				t.Errorf("%s: ExceedsShare for scope %d = %v, want %v", when, scope, got, want)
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
	check("restored", restored(t, m), false, true, false)

	m.Apply(m.Index()+1, 1, &kv.Entry{Term: 1, Elapsed: limits.KeyWindow}, nil)
	check("expired", m, false, false, false)

	for i := range 6 {
		c.ID = id(0, i)
		apply(m, c)
	}
	check("six keys without a scope", m, true, false, false)
}
