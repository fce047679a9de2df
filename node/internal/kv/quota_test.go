package kv_test

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

// overhead is the documented number of extra bytes that each key counts against the quota.
const overhead = 128

func setQuota(maxDataBytes uint64) kv.Command {
	return kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: maxDataBytes}}
}

// Only writes that grow the data beyond the quota are rejected. This is still true after a
// snapshot, and when the quota is already exceeded.
func TestQuotaRejectsOnlyWritesThatAddData(t *testing.T) {
	f := newFixture(t)
	f.apply(setQuota(2*overhead + 6))
	f.wantResult(put("a", "12"), kv.StatusOK, false)
	f.wantResult(put("long", ""), kv.StatusOverQuota, false)
	f.wantResult(put("b", "12"), kv.StatusOK, false)
	f.m = roundTrip(t, f.m)
	f.wantResult(put("b", "123"), kv.StatusOverQuota, false)
	f.wantResult(put("b", "123", ifAbsent()), kv.StatusPrecondition, false)
	f.wantValue("b", "12")

	f.apply(setQuota(1))
	f.wantResult(put("a", "34"), kv.StatusOK, false)
	f.wantResult(put("a", "3"), kv.StatusOK, false)
	f.wantResult(put("a", "34"), kv.StatusOverQuota, false)
	f.wantResult(del("b"), kv.StatusOK, false)
	f.wantResult(del("none"), kv.StatusOK, false)
}

// A retry must never contradict the response to the original write.
func TestStoredResultsAreUnaffectedByQuotaChanges(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	withSequence, keyed := inSession(put("a", "v"), 1, 1), withIdempotencyKey(put("b", "v"), "first")
	f.wantResult(withSequence, kv.StatusOK, false)
	f.wantResult(keyed, kv.StatusOK, false)
	f.apply(del("a"))
	f.apply(del("b"))
	f.apply(setQuota(1))
	f.wantResult(withSequence, kv.StatusOK, true)
	f.wantResult(keyed, kv.StatusOK, true)

	withSequence, keyed = inSession(put("c", "v"), 1, 2), withIdempotencyKey(put("d", "v"), "second")
	f.wantResult(withSequence, kv.StatusOverQuota, false)
	f.wantResult(keyed, kv.StatusOverQuota, false)
	f.m = roundTrip(t, f.m)
	f.apply(setQuota(1 << 20))
	f.wantResult(withSequence, kv.StatusOverQuota, true) // a late duplicate of a write that was reported as not applied
	f.wantResult(keyed, kv.StatusOK, false)              // a deliberate retry by the client
}

// reserve is the documented amount by which keys with a short TTL may exceed the quota.
const reserve = 64 << 10

func withTTL(c kv.Command, ttl time.Duration) kv.Command {
	c.TTL = uint64(ttl)
	return c
}

func TestKeysWithShortTTLMayExceedQuotaByFixedMargin(t *testing.T) {
	f := newFixture(t)
	f.apply(put("job", "v"))
	f.apply(setQuota(f.m.DataBytes()))
	lock := withTTL(put("lock", "v"), 5*time.Minute)
	f.wantResult(lock, kv.StatusOK, false)
	f.wantResult(withTTL(put("long", "v"), 5*time.Minute+1), kv.StatusOverQuota, false)
	f.wantResult(put("permanent", "v"), kv.StatusOverQuota, false)

	shortLived := kv.Change{Key: []byte("claim"), TTL: 1e9}
	f.wantResult(txnCommand(shortLived, kv.Change{Key: []byte("permanent")}), kv.StatusOverQuota, false)
	f.wantResult(txnCommand(shortLived, kv.Change{Key: []byte("job"), Value: []byte("w")}), kv.StatusOK, false)

	f.apply(del("lock"))
	f.apply(del("claim"))
	const rest = reserve - 2*overhead - 2*len("k") - 8 // a key with a TTL counts twice
	f.wantResult(withTTL(put("k", strings.Repeat("v", rest+1)), time.Second), kv.StatusOverQuota, false)
	f.wantResult(withTTL(put("k", strings.Repeat("v", rest)), time.Second), kv.StatusOK, false)
	f.wantResult(lock, kv.StatusOverQuota, false)
}

// Workers can still drain a queue after the quota is lowered, but the space that they free cannot
// be reused.
func TestLocksCanBeTakenEvenIfDataFarExceedsQuota(t *testing.T) {
	f := newFixture(t)
	job := strings.Repeat("v", 2*reserve)
	f.apply(put("job/1", job))
	f.apply(put("job/2", job))
	f.apply(setQuota(1000))
	f.m = roundTrip(t, f.m)

	lock := withTTL(put("lock", "v"), time.Second)
	f.wantResult(lock, kv.StatusOK, false)
	f.apply(del("job/1"))
	f.wantResult(withTTL(put("job/3", job), time.Second), kv.StatusOverQuota, false)
	f.apply(del("lock"))
	f.wantResult(lock, kv.StatusOK, false)
}

// Idempotency keys have their own budget, derived from the voters' memory limits.
func TestMemoryLimitCapsIdempotencyKeys(t *testing.T) {
	f := newFixture(t)
	f.apply(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{Memory: 16 * 300}})
	f.wantResult(withIdempotencyKey(put("a", "v"), "first"), kv.StatusOK, false)
	f.wantResult(withIdempotencyKey(put("a", "v"), "second"), kv.StatusFull, false)
}

// DataBytes stays accurate across page splits, merges and snapshots.
func TestReportedDataSizeReflectsWrites(t *testing.T) {
	t.Parallel()
	m, rnd := new(kv.Machine), rand.New(rand.NewPCG(1, 2))
	sizes := make(map[string]int)
	for i := range 30_000 {
		key, value := fmt.Sprint(rnd.IntN(5000)), strings.Repeat("v", rnd.IntN(300))
		if rnd.IntN(30_000) < i { // deletions become more frequent
			apply(m, del(key))
			delete(sizes, key)
			continue
		}
		apply(m, put(key, value))
		sizes[key] = len(key) + len(value) + overhead
	}

	want := uint64(0)
	for _, size := range sizes {
		want += uint64(size)
	}
	if got := m.DataBytes(); got != want {
		t.Errorf("reported data size after the writes = %d, want %d", got, want)
	}
	if got := roundTrip(t, m).DataBytes(); got != want {
		t.Errorf("reported data size after restoring a snapshot = %d, want %d", got, want)
	}
}

// Whatever the shape of the data, it must use at most 1.3 times as much memory as is counted
// against the quota. This test measures the heap, so it cannot run in parallel.
func TestReportedDataSizeApproximatesHeapUsage(t *testing.T) {
	for _, c := range []struct {
		name   string
		keys   int
		key    func(i int) string
		value  int
		sparse bool // delete keys to make the pages as sparse as possible
	}{
		{"tiny keys", 50_000, func(i int) string { return fmt.Sprintf("%05d", i) }, 0, true},
		{"small values", 20_000, func(i int) string { return fmt.Sprint("user/", i*7919%20_000) }, 100, false},
		{"large values", 8, func(i int) string { return fmt.Sprint(i) }, 1 << 20, false},
		{"long keys", 2000, func(i int) string { return fmt.Sprintf("%04096d", i) }, 0, false},
		{"values that Go rounds up", 200, func(i int) string { return fmt.Sprint(i) }, 32 << 10, false},
	} {
		before := liveHeapBytes()
		m := new(kv.Machine)
		for i := range c.keys {
			apply(m, put(c.key(i), strings.Repeat("v", c.value)))
		}
		for i := range c.keys {
			if c.sparse && i%4 != 0 {
				apply(m, del(c.key(i)))
				before += float64(len(c.key(i)) + 32) // tombstones have a separate limit
			}
		}

		ratio := (liveHeapBytes() - before) / float64(m.DataBytes())
		t.Logf("%s: memory = %.2f times DataBytes", c.name, ratio)
		if ratio > 1.3 {
			t.Errorf("%s: heap usage is %.2f times the reported data size, want at most 1.3", c.name, ratio)
		}
		runtime.KeepAlive(m)
	}
}
