package kv_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

func optimistic(response string, changes ...kv.Change) kv.Command {
	txn := &kv.Txn{IsOptimistic: true, Checksum: 1, Response: []byte(response), Changes: changes}
	return kv.Command{Op: kv.OpTxn, Txn: txn}
}

func change(kind kv.ChangeKind, key, value string, delta int64) kv.Change {
	return kv.Change{Kind: kind, Key: []byte(key), Value: []byte(value), Delta: delta}
}

// However a transaction fails, it must leave the keys unchanged.
func TestTxnIsAtomic(t *testing.T) {
	s := newStory(t)
	s.do(put("text", "x"))
	s.do(put("big", "9223372036854775807"))
	many := make([]kv.Change, kv.MaxTxnKeys)
	for i := range many {
		many[i] = change(kv.ChangePut, fmt.Sprint("many/", i), "", 0)
	}
	s.want(optimistic("", many...), kv.StatusOK, false)
	s.do(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: s.m.DataBytes() + 300}})

	all := kv.Range{IsPrefix: true}
	before := s.m.Summarize(all)
	first := kv.Change{Key: []byte("first"), Value: []byte("v"), TTL: kv.MaxTTL} // TTL is too long to use the reserve
	for _, c := range []struct {
		last kv.Change
		want kv.Status
	}{
		{change(kv.ChangeAdd, "text", "", 1), kv.StatusNotANumber},
		{change(kv.ChangeAdd, "big", "", 1), kv.StatusNotANumber},
		{change(kv.ChangeDeletePrefix, "many/", "", 0), kv.StatusTooManyKeys},
		{change(kv.ChangePut, "second", "v", 0), kv.StatusOverQuota},
	} {
		s.want(optimistic("", first, c.last), c.want, false)
		if got := s.m.Summarize(all); got != before {
			t.Errorf("transaction that failed with %s modified keys: summary = %+v, want %+v", statusNames[c.want], got, before)
		}
		if _, hasTTL := s.m.NextExpiry(); hasTTL {
			t.Errorf("transaction that failed with %s left a deadline behind", statusNames[c.want])
		}
	}

	// Only net growth counts against the quota.
	s.want(optimistic("", first, change(kv.ChangePut, "second", "v", 0), change(kv.ChangeDelete, "big", "", 0)),
		kv.StatusOK, false)
}

// Any change inside a checked range causes a conflict, while changes outside it do not.
func TestRangeChecks(t *testing.T) {
	s := newStory(t)
	r := kv.Range{Key: "p/", IsPrefix: true, Start: "p/b", Last: "p/f"}
	for name, c := range map[string]struct {
		others []kv.Command
		want   kv.Status
	}{
		"outside the range":      {[]kv.Command{put("p/a", ""), put("p/g", ""), put("q", ""), del("p/a")}, kv.StatusOK},
		"new key":                {[]kv.Command{put("p/d", "")}, kv.StatusConflict},
		"same value":             {[]kv.Command{put("p/b", "")}, kv.StatusConflict},
		"oldest deleted":         {[]kv.Command{del("p/b")}, kv.StatusConflict},
		"newest deleted":         {[]kv.Command{del("p/f")}, kv.StatusConflict},
		"one deleted, one added": {[]kv.Command{del("p/b"), put("p/c", "")}, kv.StatusConflict},
		"added then deleted":     {[]kv.Command{put("p/e", ""), del("p/e")}, kv.StatusOK},
	} {
		s.do(optimistic("",
			change(kv.ChangeDeletePrefix, "p/", "", 0),
			change(kv.ChangePut, "p/b", "", 0),
			change(kv.ChangePut, "p/f", "", 0)))
		txn := optimistic("")
		txn.Txn.Checks = []kv.Check{{Range: r, Summary: s.m.Summarize(r)}}

		for _, other := range c.others {
			s.do(other)
		}
		if got := s.do(txn).Status; got != c.want {
			t.Errorf("%s: status = %s, want %s", name, statusNames[got], statusNames[c.want])
		}
	}
}

// Conflicts are not stored, so the first attempt that commits determines the writes and the
// response.
func TestCopiesOfATxn(t *testing.T) {
	s := newStory(t)
	s.open(1)
	copyOf := func(response string) kv.Command {
		return under(in(optimistic(response, change(kv.ChangeAdd, "n", "", 1)), 1, 1), "id")
	}

	stale := copyOf("stale")
	stale.Txn.Checks = []kv.Check{{Range: kv.Range{Key: "n"}, Summary: kv.Summary{Count: 1}}}
	s.want(stale, kv.StatusConflict, false)
	s.want(copyOf("first"), kv.StatusOK, false)

	s.m = restored(t, s.m)
	for _, c := range []kv.Command{
		copyOf("second"),
		stale,
		in(optimistic("third"), 1, 1),
		under(optimistic("fourth"), "id"),
	} {
		stored, _ := s.m.StoredResult(&c.ID, 1)
		r := s.want(c, kv.StatusOK, true)
		if r.Response != "first" {
			t.Errorf("retry's response = %q, want %q", r.Response, "first")
		}
		if stored != r {
			t.Errorf("StoredResult = %+v, want the retry's result %+v", stored, r)
		}
	}
	s.holds("n", "1")
}

func TestNumbersOfATxn(t *testing.T) {
	s := newStory(t)
	rev := s.do(put("p/a", "")).Rev
	c := optimistic("", change(kv.ChangeAdd, "n", "", -7), change(kv.ChangeDeletePrefix, "p/", "", 0))
	c.Txn.IsOptimistic = false

	c.Txn.Checks = []kv.Check{{Range: kv.Range{Key: "none"}}, {Range: kv.Range{Key: "p/a"}}}
	res := s.want(c, kv.StatusPrecondition, false)
	if diff := cmp.Diff([]int64{1, int64(rev)}, kv.Numbers(res.Response)); diff != "" {
		t.Errorf("response to a failed check (-want +got):\n%s", diff)
	}

	c.Txn.Checks = nil
	res = s.want(c, kv.StatusOK, false)
	if diff := cmp.Diff([]int64{-7, 1}, kv.Numbers(res.Response)); diff != "" {
		t.Errorf("response to a successful transaction (-want +got):\n%s", diff)
	}
}

// Sessions and idempotency keys have separate budgets for responses, and old responses are
// eventually freed.
func TestRoomForResponses(t *testing.T) {
	s := newStory(t, func(l *kv.Limits) { l.MaxKeyBytes = 2500 })
	s.open(1)
	long := func() kv.Command { return optimistic(strings.Repeat("x", 2000), change(kv.ChangeAdd, "n", "", 1)) }

	s.want(under(long(), "a"), kv.StatusOK, false)
	s.want(under(long(), "b"), kv.StatusFull, false)

	s.want(in(long(), 1, 1), kv.StatusOK, false)
	s.want(in(long(), 1, 2), kv.StatusFull, false)
	s.want(in(optimistic("short"), 1, 3), kv.StatusOK, false)
	s.want(in(long(), 1, 1+kv.Slots), kv.StatusOK, false)

	for range 2 {
		s.pass(timeout - 1)
		s.session(kv.OpRenewSession, 1)
	}
	s.want(in(long(), 1, 1+kv.Slots), kv.StatusResponseDropped, false)
	s.want(in(long(), 1, 4), kv.StatusOK, false)
	s.holds("n", "4")
}

func TestAttemptCountsInItsTermOnly(t *testing.T) {
	s := newStory(t)
	c := put("a", "v")
	c.Attempt = kv.Attempt{Tag: 7, Term: s.term}
	s.want(c, kv.StatusOK, false)
	s.term++
	s.want(c, kv.StatusLate, false)
}

// A key is removed by the first entry at or after its deadline, even across a snapshot.
func TestExpiry(t *testing.T) {
	s := newStory(t)
	for _, key := range []string{"expires", "permanent", "touched", "added", "deleted"} {
		c := put(key, "1")
		c.TTL = 10
		s.do(c)
	}
	touched, _ := s.m.Get([]byte("touched"))

	s.pass(5)
	s.do(put("permanent", "1"))
	s.do(optimistic("", kv.Change{Kind: kv.ChangeTouch, Key: []byte("touched"), TTL: 10}, change(kv.ChangeAdd, "added", "", 1)))
	s.do(del("deleted"))
	s.do(put("deleted", "1"))
	if it, _ := s.m.Get([]byte("touched")); it.Rev != touched.Rev {
		t.Errorf("revision after ChangeTouch = %d, want %d", it.Rev, touched.Rev)
	}

	s.m = restored(t, s.m)
	for _, step := range []struct {
		pass uint64
		want string
	}{
		{4, "added deleted expires permanent touched"},
		{1, "deleted permanent touched"},
		{5, "deleted permanent"},
	} {
		s.pass(step.pass)
		s.do(kv.Command{Op: kv.OpTick})

		var keys []string
		for key := range s.m.Items().All("", "") {
			keys = append(keys, key)
		}
		if got := strings.Join(keys, " "); got != step.want {
			t.Errorf("at time %d: keys = %s, want %s", s.elapsed, got, step.want)
		}
	}

	if _, hasTTL := s.m.NextExpiry(); hasTTL {
		t.Error("NextExpiry still reports a deadline after all TTLs have expired")
	}
}

// A key's deadline counts against the quota, but renewing it is never rejected.
func TestQuotaWithTTL(t *testing.T) {
	s := newStory(t)
	c := put("a", "")
	c.TTL = kv.MaxTTL // too long to use the reserve

	s.do(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 200}})
	s.want(c, kv.StatusOverQuota, false)

	s.do(kv.Command{Op: kv.OpQuota})
	s.want(c, kv.StatusOK, false)

	s.do(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 1}})
	s.want(c, kv.StatusOK, false)
	s.want(optimistic("", kv.Change{Kind: kv.ChangeTouch, Key: c.Key, TTL: 20}), kv.StatusOK, false)
}
