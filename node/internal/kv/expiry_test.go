package kv_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

// expiryStep is how many keys an entry removes if they don't have to stay together.
const expiryStep = 1024

func raiseFormat(format uint64) kv.Command { return kv.Command{Op: kv.OpFormat, Format: format} }

func newExpiryFixture(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.apply(raiseFormat(kv.Format9))
	return f
}

// putGroup returns a transaction that writes count keys under prefix with one TTL.
func putGroup(prefix string, count int, ttl uint64) kv.Command {
	c := txnCommand()
	for i := range count {
		c.Txn.Changes = append(c.Txn.Changes, kv.Change{Key: fmt.Append(nil, prefix, i), Value: []byte("1"), TTL: ttl})
	}
	return c
}

// putBurst writes keys that take several entries to expire, with the ten TTLs from firstTTL.
func (f *fixture) putBurst(firstTTL uint64) {
	for ttl := firstTTL; ttl < firstTTL+10; ttl++ {
		f.apply(putGroup(fmt.Sprintf("burst/%d/", ttl), expiryStep, ttl))
	}
}

// buryInBurst applies c, which must use a TTL of 50, and makes its keys overdue between two bursts.
func (f *fixture) buryInBurst(c kv.Command) kv.Result {
	f.putBurst(10)
	f.putBurst(60)
	res := f.apply(c)
	f.advance(100)
	return res
}

func (f *fixture) tick() { f.apply(kv.Command{Op: kv.OpTick}) }

func countKeys(m *kv.Machine, prefix string) int {
	return int(m.Summarize(kv.Range{Key: prefix, IsPrefix: true}).Count)
}

func (f *fixture) wantCount(prefix string, want int) {
	f.t.Helper()
	if got := countKeys(f.m, prefix); got != want {
		f.t.Errorf("keys under %q = %d, want %d", prefix, got, want)
	}
}

func TestBurstDoesNotDelayKeysBeforeOrAfterIt(t *testing.T) {
	f := newExpiryFixture(t)
	f.apply(putGroup("before/", 1, 9))
	f.putBurst(10)
	f.apply(putGroup("after/", 1, 20))
	f.apply(putGroup("not due/", 1, 21))

	f.advance(20)
	f.tick()
	f.tick()
	f.wantCount("before/", 0)
	f.wantCount("after/", 0)
	f.wantCount("not due/", 1)
	f.wantCount("burst/", 8*expiryStep)
}

func TestWriteExpiresOverdueKeyWithItsGroup(t *testing.T) {
	absent := txnCommand()
	absent.Txn.Checks = []kv.Check{{Range: kv.Range{Key: "group/0"}}}

	for name, tc := range map[string]struct {
		write  kv.Command
		status kv.Status
		value  string
	}{
		"put if absent":    {put("group/0", "next", kv.Condition{Kind: kv.CondAbsent}), kv.StatusOK, "next"},
		"put if it exists": {put("group/0", "next", kv.Condition{Kind: kv.CondExists}), kv.StatusPrecondition, ""},
		"delete":           {del("group/0"), kv.StatusOK, ""},
		"check":            {absent, kv.StatusOK, ""},
		"add":              {txnCommand(change(kv.ChangeAdd, "group/0", "", 5)), kv.StatusOK, "5"},
		"touch":            {txnCommand(kv.Change{Kind: kv.ChangeTouch, Key: []byte("group/0"), TTL: 9}), kv.StatusOK, ""},
	} {
		t.Run(name, func(t *testing.T) {
			f := newExpiryFixture(t)
			f.buryInBurst(putGroup("group/", 2000, 50))

			f.wantResult(tc.write, tc.status, false)
			f.wantValue("group/0", tc.value)
			f.wantCount("group/1", 0)
		})
	}
}

func TestWriteDuringBurstDoesNotExpireKeyEarly(t *testing.T) {
	f := newExpiryFixture(t)
	f.apply(putGroup("lock/", 1, 101))
	f.buryInBurst(put("permanent", "1"))

	f.wantResult(put("lock/0", "next", kv.Condition{Kind: kv.CondAbsent}), kv.StatusPrecondition, false)
	f.wantResult(put("permanent", "next", kv.Condition{Kind: kv.CondAbsent}), kv.StatusPrecondition, false)
}

func TestOptimisticTransactionDoesNotConflictWithItsOwnOverdueKey(t *testing.T) {
	f := newExpiryFixture(t)
	written := f.buryInBurst(putGroup("job/", 1, 50))

	c := optimistic("", change(kv.ChangeDelete, "job/0", "", 0))
	c.Txn.Checks = []kv.Check{{Range: kv.Range{Key: "job/0"}, Summary: kv.ExistingKey(written.Rev)}}
	f.wantResult(c, kv.StatusOK, false)
}

func TestWatchersSeeKeysThatAWriteExpires(t *testing.T) {
	f := newExpiryFixture(t)
	f.buryInBurst(putGroup("group/", 3, 50))
	position, _ := f.m.Items().Changes("group/", kv.Position{}, func(string, kv.Item) {})
	woken := make(map[string]bool)
	f.m.OnChange(func(key string) { woken[key] = true })

	f.wantResult(put("group/1", "", kv.Condition{Kind: kv.CondExists}), kv.StatusPrecondition, false)

	var seen []string
	_, err := f.m.Items().Changes("group/", position, func(key string, it kv.Item) {
		seen = append(seen, fmt.Sprintf("%s revision=%d woken=%t", key, it.Rev, woken[key]))
	})
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"group/0 revision=0 woken=true", "group/1 revision=0 woken=true", "group/2 revision=0 woken=true"}
	if diff := cmp.Diff(want, seen); diff != "" {
		t.Errorf("changes (-want +got):\n%s", diff)
	}
}

// The transactions of one entry share a deadline, whichever format they were written in.
func TestKeysOfOneEntryExpireTogether(t *testing.T) {
	f := newFixture(t)
	apply(f.m, putGroup("a/", kv.MaxTxnKeys, 5), putGroup("b/", kv.MaxTxnKeys, 5))
	f.apply(raiseFormat(kv.Format9))
	f.m = roundTrip(t, f.m)

	f.advance(5)
	f.tick()
	f.wantCount("", 0)
}

func TestImportedKeysWithOneDeadlineExpireInSteps(t *testing.T) {
	f := newExpiryFixture(t)
	const keys = kv.MaxExpiryGroup + 3*expiryStep
	for i := range keys {
		f.m.Import(fmt.Append(nil, i), kv.Item{Writes: 1, Deadline: 5})
	}

	f.advance(5)
	f.tick()
	f.wantCount("", keys-expiryStep)

	f.wantResult(put("9999", "", kv.Condition{Kind: kv.CondAbsent}), kv.StatusOK, false)
	f.wantCount("", keys-2*expiryStep)
}

func TestWriteThatNamesManyGroupsRemovesOnlySomeOfThem(t *testing.T) {
	f := newExpiryFixture(t)
	const groups, size = 8, 7000
	c := txnCommand()
	for i := range uint64(groups) {
		f.apply(putGroup(fmt.Sprint(i, "/"), size, 1+i))
		c.Txn.Checks = append(c.Txn.Checks, kv.Check{Range: kv.Range{Key: fmt.Sprint(i, "/0")}})
	}

	f.advance(groups)
	f.wantResult(c, kv.StatusPrecondition, false)
	f.wantCount("", (groups-3)*size) // a fourth would exceed kv.MaxExpiryGroup
}

// Nodes that run 0.3.0 apply the same log until the format is raised.
func TestKeysExpireOneByOneInOrderBeforeFormat9(t *testing.T) {
	f := newFixture(t)
	f.apply(raiseFormat(kv.Format8))
	f.apply(putGroup("group/", 3000, 5))
	f.apply(putGroup("lock/", 1, 6))

	f.advance(6)
	f.tick()
	f.wantResult(put("lock/0", "next", kv.Condition{Kind: kv.CondAbsent}), kv.StatusPrecondition, false)
	f.wantCount("group/", 3000-2*expiryStep)
}

// One machine is restored from a snapshot before every entry, while bursts expire and the format changes.
func TestBurstsExpireWholeAndAlikeAfterRestore(t *testing.T) {
	t.Parallel()
	const groups = 12
	for seed := range uint64(4) {
		rnd := rand.New(rand.NewPCG(seed, 9))
		plain, restored := new(kv.Machine), new(kv.Machine)
		step := func(elapsed uint64, commands ...kv.Command) {
			t.Helper()
			entry := []logEntry{{1, encode(&kv.Entry{Term: 1, Elapsed: elapsed, Commands: commands})}}
			restored = roundTrip(t, restored)
			if want, got := applyLog(t, plain, entry), applyLog(t, restored, entry); !slices.Equal(got, want) {
				t.Fatalf("seed %d, entry %d: results after a restore = %+v, want %+v", seed, plain.Index(), got, want)
			}
			if plain.View().Hash() != restored.View().Hash() {
				t.Fatalf("seed %d, entry %d: a restore changed the state", seed, plain.Index())
			}
		}

		var sizes [groups]int
		var puts []kv.Command
		for i := range sizes {
			sizes[i] = 1 + rnd.IntN(2000)
			puts = append(puts, putGroup(fmt.Sprint(i, "/"), sizes[i], 1+rnd.Uint64N(40)))
		}
		step(0, append(puts, raiseFormat(kv.Format9))...)

		for i := range uint64(groups + 1) {
			step(20+20*i, del(fmt.Sprint(rnd.IntN(groups), "/0"), kv.Condition{Kind: kv.CondMatch}))
			for group, size := range sizes {
				if got := countKeys(plain, fmt.Sprint(group, "/")); got != 0 && got != size {
					t.Fatalf("seed %d, entry %d: group %d has %d of its %d keys", seed, plain.Index(), group, got, size)
				}
			}
		}
		if plain.Len() != 0 {
			t.Errorf("seed %d: %d keys never expired", seed, plain.Len())
		}
	}
}
