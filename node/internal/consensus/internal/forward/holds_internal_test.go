package forward

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

func put(key string) *kv.Command { return &kv.Command{Op: kv.OpPut, Key: []byte(key)} }

func change(kind kv.ChangeKind, key string) *kv.Command {
	return &kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Changes: []kv.Change{{Kind: kind, Key: []byte(key)}}}}
}

// newIdleLeader returns a Forwarder whose proposals commit instantly.
func newIdleLeader() *Forwarder {
	return New(Config{Propose: func(context.Context, *kv.Command) (kv.Result, error) { return kv.Result{}, nil }})
}

func (f *Forwarder) holdPrefix(prefix string) LockResponse {
	req := &LockRequest{Keys: []string{prefix}, Hold: []kv.Range{{Key: prefix, IsPrefix: true}}}
	return f.grantLock(context.Background(), req)
}

// timeWrite proposes c and returns how long it took.
func (f *Forwarder) timeWrite(c *kv.Command, token LockToken) time.Duration {
	start := time.Now()
	f.propose(context.Background(), c, token)
	return time.Since(start)
}

func TestRangeLockBlocksOnlyWritesToItsKeys(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		write *kv.Command
		want  time.Duration
	}{
		"put":            {put("p/a"), MaxLockDuration},
		"add":            {change(kv.ChangeAdd, "p/a"), MaxLockDuration},
		"shorter prefix": {change(kv.ChangeDeletePrefix, ""), MaxLockDuration},
		"longer prefix":  {change(kv.ChangeDeletePrefix, "p/a/"), MaxLockDuration},
		"other prefix":   {change(kv.ChangeDeletePrefix, "p0"), 0},
		"other key":      {put("p"), 0},
		"touch":          {change(kv.ChangeTouch, "p/a"), 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newIdleLeader()
			f.holdPrefix("p/")

			if got, want := f.IsHeld(tc.write), tc.want > 0; got != want {
				t.Errorf("%s: write during a range lock: blocked = %t, want %t", name, got, want)
			}
			if got := f.timeWrite(tc.write, 0); got != tc.want {
				t.Errorf("%s: write was delayed by %v, want %v", name, got, tc.want)
			}
		})
	}
}

func TestTransactionReleasesItsRangeLockOnCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newIdleLeader()
		f.holdPrefix("q/")
		resp := f.holdPrefix("p/")
		held := make(chan time.Duration)
		go func() { held <- f.timeWrite(put("p/a"), 0) }()
		time.Sleep(20 * time.Millisecond)

		if got := f.timeWrite(put("q/a"), resp.Token); got != 0 {
			t.Errorf("a transaction that owns a range lock waited %v for another transaction's lock, want no wait", got)
		}
		if got := <-held; got != 20*time.Millisecond {
			t.Errorf("a write to a locked range waited %v, want 20ms (until the lock is released)", got)
		}
	})
}

// Writes must make progress even if transactions in several queues keep requesting overlapping
// holds and never commit.
func TestRangeLocksBlockWritesAtMostHalfTheTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newIdleLeader()
		end := time.Now().Add(10 * time.Second)
		for _, prefix := range []string{"", "p", "p/", "p/"} {
			go func() {
				for time.Now().Before(end) {
					f.holdPrefix(prefix)
				}
			}()
		}

		var total time.Duration
		for time.Now().Before(end) {
			waited := f.timeWrite(put("p/a"), 0)
			if waited > MaxLockDuration {
				t.Errorf("a write to a locked range waited %v, want at most %v", waited, MaxLockDuration)
			}
			total += waited
			time.Sleep(time.Millisecond)
		}

		if total < time.Second || total > 5*time.Second {
			t.Errorf("writes were blocked for %v out of 10s, want between 1s and 5s", total)
		}
		time.Sleep(time.Second) // let the remaining locks expire
	})
}

// A transaction must see all the writes that were proposed before its hold started.
func TestRangeLockWaitsForInFlightWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const commit = 30 * time.Millisecond
		f := New(Config{Propose: func(context.Context, *kv.Command) (kv.Result, error) {
			time.Sleep(commit)
			return kv.Result{}, nil
		}})

		start := time.Now()
		if resp := f.holdPrefix("p/"); !resp.HasHold {
			t.Error("HasHold = false after the range lock was granted, want true")
		}
		if got := time.Since(start); got != commit {
			t.Errorf("lock was granted after %v, want %v (when the in-flight write commits)", got, commit)
		}
	})
}

func TestRequestsForRangeLocksBackOffExponentially(t *testing.T) {
	t.Parallel()
	txn := &kv.Txn{Checks: []kv.Check{{Range: kv.Range{Key: "a"}}}}
	for _, tc := range []struct {
		elapsed time.Duration
		granted bool
		want    string // one character per lock; H means that it requests a hold
	}{
		{20 * time.Millisecond, true, ".H.H..H....H"},
		{20 * time.Millisecond, false, ".HHHH"},
		{MaxLockDuration + 1, true, "....."},
	} {
		var contender Contender
		got := []byte(strings.Repeat(".", len(tc.want)))
		for i := range got {
			contender.RecordConflict(txn, tc.elapsed)
			if len(contender.reads) == 0 {
				continue
			}
			got[i] = 'H'
			if tc.granted {
				contender.recordHold()
			}
		}

		if string(got) != tc.want {
			t.Errorf("a %v transaction (locks granted: %t) made attempts %s, want %s (H is an attempt that requests a range lock)",
				tc.elapsed, tc.granted, got, tc.want)
		}
	}
}

func TestMergedKeyRangesCoverSameKeysAsOriginals(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	key := func() (k string) {
		for range random.IntN(4) {
			k += []string{"\x00", "a", "b", "\xff"}[random.IntN(4)]
		}
		return k
	}

	for range 3000 {
		ranges := make([]kv.Range, random.IntN(6))
		for i := range ranges {
			ranges[i] = kv.Range{Key: key(), IsPrefix: random.IntN(3) > 0, Start: key(), Last: key()}
		}
		set := newSpanSet(ranges)

		for range 20 {
			k := key()
			want := slices.ContainsFunc(ranges, func(r kv.Range) bool {
				inPrefix := strings.HasPrefix(k, r.Key) && k >= r.Start && (r.Last == "" || k <= r.Last)
				return (r.IsPrefix && inPrefix) || (!r.IsPrefix && k == r.Key)
			})
			if got := set.modifiedBy(put(k)); got != want {
				t.Fatalf("modifiedBy(put(%q)) = %t, want %t; ranges: %#v", k, got, want, ranges)
			}
		}
	}
}
