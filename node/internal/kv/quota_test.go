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

func quota(maxDataBytes uint64) kv.Command {
	return kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: maxDataBytes}}
}

// Only writes that grow the data beyond the quota are rejected. This is still true after a
// snapshot, and when the quota is already exceeded.
func TestQuotaRefusesOnlyGrowth(t *testing.T) {
	s := newStory(t)
	s.do(quota(2*overhead + 6))
	s.want(put("a", "12"), kv.StatusOK, false)
	s.want(put("long", ""), kv.StatusOverQuota, false)
	s.want(put("b", "12"), kv.StatusOK, false)
	s.m = restored(t, s.m)
	s.want(put("b", "123"), kv.StatusOverQuota, false)
	s.want(put("b", "123", ifAbsent()), kv.StatusPrecondition, false)
	s.holds("b", "12")

	s.do(quota(1))
	s.want(put("a", "34"), kv.StatusOK, false)
	s.want(put("a", "3"), kv.StatusOK, false)
	s.want(put("a", "34"), kv.StatusOverQuota, false)
	s.want(del("b"), kv.StatusOK, false)
	s.want(del("none"), kv.StatusOK, false)
}

// A retry must never contradict the response to the original write.
func TestQuotaAndRetries(t *testing.T) {
	s := newStory(t)
	s.open(1)
	withSequence, keyed := in(put("a", "v"), 1, 1), under(put("b", "v"), "first")
	s.want(withSequence, kv.StatusOK, false)
	s.want(keyed, kv.StatusOK, false)
	s.do(del("a"))
	s.do(del("b"))
	s.do(quota(1))
	s.want(withSequence, kv.StatusOK, true)
	s.want(keyed, kv.StatusOK, true)

	withSequence, keyed = in(put("c", "v"), 1, 2), under(put("d", "v"), "second")
	s.want(withSequence, kv.StatusOverQuota, false)
	s.want(keyed, kv.StatusOverQuota, false)
	s.m = restored(t, s.m)
	s.do(quota(1 << 20))
	s.want(withSequence, kv.StatusOverQuota, true) // a late duplicate of a write that was reported as not applied
	s.want(keyed, kv.StatusOK, false)              // a deliberate retry by the client
}

// reserve is the documented amount by which keys with a short TTL may exceed the quota.
const reserve = 64 << 10

func withTTL(c kv.Command, ttl time.Duration) kv.Command {
	c.TTL = uint64(ttl)
	return c
}

func TestReserveForKeysWithAShortTTL(t *testing.T) {
	s := newStory(t)
	s.do(put("job", "v"))
	s.do(quota(s.m.DataBytes()))
	lock := withTTL(put("lock", "v"), 5*time.Minute)
	s.want(lock, kv.StatusOK, false)
	s.want(withTTL(put("long", "v"), 5*time.Minute+1), kv.StatusOverQuota, false)
	s.want(put("permanent", "v"), kv.StatusOverQuota, false)

	shortLived := kv.Change{Key: []byte("claim"), TTL: 1e9}
	s.want(changeAll(shortLived, kv.Change{Key: []byte("permanent")}), kv.StatusOverQuota, false)
	s.want(changeAll(shortLived, kv.Change{Key: []byte("job"), Value: []byte("w")}), kv.StatusOK, false)

	s.do(del("lock"))
	s.do(del("claim"))
	const rest = reserve - 2*overhead - 2*len("k") - 8 // a key with a TTL counts twice
	s.want(withTTL(put("k", strings.Repeat("v", rest+1)), time.Second), kv.StatusOverQuota, false)
	s.want(withTTL(put("k", strings.Repeat("v", rest)), time.Second), kv.StatusOK, false)
	s.want(lock, kv.StatusOverQuota, false)
}

// Workers can still drain a queue after the quota is lowered, but the space that they free cannot
// be reused.
func TestReserveAboveALoweredQuota(t *testing.T) {
	s := newStory(t)
	job := strings.Repeat("v", 2*reserve)
	s.do(put("job/1", job))
	s.do(put("job/2", job))
	s.do(quota(1000))
	s.m = restored(t, s.m)

	lock := withTTL(put("lock", "v"), time.Second)
	s.want(lock, kv.StatusOK, false)
	s.do(del("job/1"))
	s.want(withTTL(put("job/3", job), time.Second), kv.StatusOverQuota, false)
	s.do(del("lock"))
	s.want(lock, kv.StatusOK, false)
}

// Idempotency keys have their own budget, derived from the voters' memory limits.
func TestIdempotencyKeysFitTheMemory(t *testing.T) {
	s := newStory(t)
	s.do(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{Memory: 16 * 300}})
	s.want(under(put("a", "v"), "first"), kv.StatusOK, false)
	s.want(under(put("a", "v"), "second"), kv.StatusFull, false)
}

// DataBytes stays accurate across page splits, merges and snapshots.
func TestDataBytes(t *testing.T) {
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
		t.Errorf("DataBytes = %d, want %d", got, want)
	}
	if got := restored(t, m).DataBytes(); got != want {
		t.Errorf("DataBytes after restoring a snapshot = %d, want %d", got, want)
	}
}

// Whatever the shape of the data, it must use at most 1.3 times as much memory as is counted
// against the quota. This test measures the heap, so it cannot run in parallel.
func TestQuotaCountsTheMemory(t *testing.T) {
	for _, c := range []struct {
		name        string
		keys        int
		key         func(i int) string
		value       int
		deletesSome bool // delete keys to make the pages as sparse as possible
	}{
		{"tiny keys", 50_000, func(i int) string { return fmt.Sprintf("%05d", i) }, 0, true},
		{"small values", 20_000, func(i int) string { return fmt.Sprint("user/", i*7919%20_000) }, 100, false},
		{"large values", 8, func(i int) string { return fmt.Sprint(i) }, 1 << 20, false},
		{"long keys", 2000, func(i int) string { return fmt.Sprintf("%04096d", i) }, 0, false},
		{"values that Go rounds up", 200, func(i int) string { return fmt.Sprint(i) }, 32 << 10, false},
	} {
		before := live()
		m := new(kv.Machine)
		for i := range c.keys {
			apply(m, put(c.key(i), strings.Repeat("v", c.value)))
		}
		for i := range c.keys {
			if c.deletesSome && i%4 != 0 {
				apply(m, del(c.key(i)))
				before += float64(len(c.key(i)) + 32) // tombstones have a separate limit
			}
		}

		ratio := (live() - before) / float64(m.DataBytes())
		t.Logf("%s: memory = %.2f times DataBytes", c.name, ratio)
		if ratio > 1.3 {
			t.Errorf("%s: memory = %.2f times DataBytes, want at most 1.3", c.name, ratio)
		}
		runtime.KeepAlive(m)
	}
}
