package kv_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

func optimistic(response string, changes ...kv.Change) kv.Command {
	txn := &kv.Txn{Optimistic: true, Checksum: 1, Response: []byte(response), Changes: changes}
	return kv.Command{Op: kv.OpTxn, Txn: txn}
}

func change(kind kv.ChangeKind, key, value string, delta int64) kv.Change {
	return kv.Change{Kind: kind, Key: []byte(key), Value: []byte(value), Delta: delta}
}

// However a transaction fails, it must leave the keys unchanged.
func TestTxnIsAtomic(t *testing.T) {
	f := newFixture(t)
	f.apply(put("text", "x"))
	f.apply(put("big", "9223372036854775807"))
	many := make([]kv.Change, kv.MaxTxnKeys)
	for i := range many {
		many[i] = change(kv.ChangePut, fmt.Sprint("many/", i), "", 0)
	}
	f.wantResult(optimistic("", many...), kv.StatusOK, false)
	f.apply(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: f.m.DataBytes() + 300}})

	all := kv.Range{IsPrefix: true}
	before := f.m.Summarize(all)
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
		f.wantResult(optimistic("", first, c.last), c.want, false)
		if got := f.m.Summarize(all); got != before {
			t.Errorf("transaction failed with %s but still modified keys: summary = %+v, want %+v", statusNames[c.want], got, before)
		}
		if _, hasTTL := f.m.NextExpiry(); hasTTL {
			t.Errorf("transaction failed with %s but still scheduled a key to expire", statusNames[c.want])
		}
	}

	// Only net growth counts against the quota.
	f.wantResult(optimistic("", first, change(kv.ChangePut, "second", "v", 0), change(kv.ChangeDelete, "big", "", 0)),
		kv.StatusOK, false)
}

// Any change inside a checked range causes a conflict, while changes outside it do not.
func TestTransactionDetectsConflictsInKeyRange(t *testing.T) {
	f := newFixture(t)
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
		f.apply(optimistic("",
			change(kv.ChangeDeletePrefix, "p/", "", 0),
			change(kv.ChangePut, "p/b", "", 0),
			change(kv.ChangePut, "p/f", "", 0)))
		txn := optimistic("")
		txn.Txn.Checks = []kv.Check{{Range: r, Summary: f.m.Summarize(r)}}

		for _, other := range c.others {
			f.apply(other)
		}
		if got := f.apply(txn).Status; got != c.want {
			t.Errorf("%s: status = %s, want %s", name, statusNames[got], statusNames[c.want])
		}
	}
}

// Conflicts are not stored, so the first attempt that commits determines the writes and the
// response.
func TestRetriedTxnCommitsOnce(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	attempt := func(response string) kv.Command {
		return withIdempotencyKey(inSession(optimistic(response, change(kv.ChangeAdd, "n", "", 1)), 1, 1), "id")
	}

	stale := attempt("stale")
	stale.Txn.Checks = []kv.Check{{Range: kv.Range{Key: "n"}, Summary: kv.Summary{Count: 1}}}
	f.wantResult(stale, kv.StatusConflict, false)
	f.wantResult(attempt("first"), kv.StatusOK, false)

	f.m = roundTrip(t, f.m)
	for _, c := range []kv.Command{
		attempt("second"),
		stale,
		inSession(optimistic("third"), 1, 1),
		withIdempotencyKey(optimistic("fourth"), "id"),
	} {
		stored, _ := f.m.StoredResult(&c.ID, 1)
		r := f.wantResult(c, kv.StatusOK, true)
		if r.Response != "first" {
			t.Errorf("retry's response = %q, want %q", r.Response, "first")
		}
		if stored != r {
			t.Errorf("StoredResult = %+v, want the retry's result %+v", stored, r)
		}
	}
	f.wantValue("n", "1")
}

func TestTransactionReturnsResultsOrSaysWhichCheckFailed(t *testing.T) {
	f := newFixture(t)
	rev := f.apply(put("p/a", "")).Rev
	c := optimistic("", change(kv.ChangeAdd, "n", "", -7), change(kv.ChangeDeletePrefix, "p/", "", 0))
	c.Txn.Optimistic = false

	c.Txn.Checks = []kv.Check{{Range: kv.Range{Key: "none"}}, {Range: kv.Range{Key: "p/a"}}}
	res := f.wantResult(c, kv.StatusPrecondition, false)
	if diff := cmp.Diff([]kv.FailedCheck{{Index: 1, Rev: rev}}, kv.DecodeFailedChecks(res.Response)); diff != "" {
		t.Errorf("response to a transaction whose check failed (-want +got):\n%s", diff)
	}

	c.Txn.Checks = nil
	res = f.wantResult(c, kv.StatusOK, false)
	if diff := cmp.Diff([]kv.ChangeResult{{Sum: -7}, {Deleted: 1}}, c.Txn.DecodeResults(res.Response)); diff != "" {
		t.Errorf("response to a successful transaction (-want +got):\n%s", diff)
	}
}

// Sessions and idempotency keys have separate budgets for responses, and old responses are
// eventually freed.
func TestMemoryForStoredResponsesIsLimitedAndReclaimed(t *testing.T) {
	f := newFixture(t, func(l *kv.Limits) { l.MaxKeyBytes = 2500 })
	f.open(1)
	large := func() kv.Command { return optimistic(strings.Repeat("x", 2000), change(kv.ChangeAdd, "n", "", 1)) }

	f.wantResult(withIdempotencyKey(large(), "a"), kv.StatusOK, false)
	f.wantResult(withIdempotencyKey(large(), "b"), kv.StatusFull, false)

	f.wantResult(inSession(large(), 1, 1), kv.StatusOK, false)
	f.wantResult(inSession(large(), 1, 2), kv.StatusFull, false)
	f.wantResult(inSession(optimistic("short"), 1, 3), kv.StatusOK, false)
	f.wantResult(inSession(large(), 1, 1+kv.Slots), kv.StatusOK, false)

	for range 2 {
		f.advance(sessionTimeout - 1)
		f.session(kv.OpRenewSession, 1)
	}
	f.wantResult(inSession(large(), 1, 1+kv.Slots), kv.StatusResponseDropped, false)
	f.wantResult(inSession(large(), 1, 4), kv.StatusOK, false)
	f.wantValue("n", "4")
}

func TestWriteTaggedWithEarlierTermIsRejected(t *testing.T) {
	f := newFixture(t)
	c := put("a", "v")
	c.Attempt = kv.Attempt{Tag: 7, Term: f.term}
	f.wantResult(c, kv.StatusOK, false)
	f.term++
	f.wantResult(c, kv.StatusLate, false)
}

// A key is removed by the first entry at or after its deadline, even across a snapshot.
func TestKeysExpireAtDeadline(t *testing.T) {
	f := newFixture(t)
	for _, key := range []string{"expires", "permanent", "touched", "added", "deleted"} {
		c := put(key, "1")
		c.TTL = 10
		f.apply(c)
	}
	touched, _ := f.m.Get([]byte("touched"))

	f.advance(5)
	f.apply(put("permanent", "1"))
	f.apply(optimistic("", kv.Change{Kind: kv.ChangeTouch, Key: []byte("touched"), TTL: 10}, change(kv.ChangeAdd, "added", "", 1)))
	f.apply(del("deleted"))
	f.apply(put("deleted", "1"))
	if it, _ := f.m.Get([]byte("touched")); it.Rev != touched.Rev {
		t.Errorf("key's revision after updating only its TTL = %d, want %d", it.Rev, touched.Rev)
	}

	f.m = roundTrip(t, f.m)
	for _, step := range []struct {
		advance uint64
		want    string
	}{
		{4, "added deleted expires permanent touched"},
		{1, "deleted permanent touched"},
		{5, "deleted permanent"},
	} {
		f.advance(step.advance)
		f.apply(kv.Command{Op: kv.OpTick})

		var keys []string
		for key := range f.m.Items().All("", "") {
			keys = append(keys, key)
		}
		if got := strings.Join(keys, " "); got != step.want {
			t.Errorf("at time %d: keys = %s, want %s", f.elapsed, got, step.want)
		}
	}

	if _, hasTTL := f.m.NextExpiry(); hasTTL {
		t.Error("NextExpiry still reports a deadline after all TTLs have expired")
	}
}

// A key's deadline counts against the quota, but renewing it is never rejected.
func TestMemoryForTrackingTTLsCountsAgainstQuota(t *testing.T) {
	f := newFixture(t)
	c := put("a", "")
	c.TTL = kv.MaxTTL // too long to use the reserve

	f.apply(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 200}})
	f.wantResult(c, kv.StatusOverQuota, false)

	f.apply(kv.Command{Op: kv.OpQuota})
	f.wantResult(c, kv.StatusOK, false)

	f.apply(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 1}})
	f.wantResult(c, kv.StatusOK, false)
	f.wantResult(optimistic("", kv.Change{Kind: kv.ChangeTouch, Key: c.Key, TTL: 20}), kv.StatusOK, false)
}
