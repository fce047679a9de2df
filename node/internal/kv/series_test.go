package kv_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// inSeries returns c with the idempotency key for the given series and number.
func inSeries(c kv.Command, id string, number int) kv.Command {
	return withIdempotencyKey(c, fmt.Sprintf("%s%s:%d:text", kv.SeriesPrefix, id, number))
}

func (f *fixture) wantRecords(want int) {
	f.t.Helper()
	if got := f.m.Usage().Keys; got != want {
		f.t.Errorf("idempotency records = %d, want %d", got, want)
	}
}

func TestSeriesOfIdempotencyKeysIsStoredAsOneRecord(t *testing.T) {
	f := newFixture(t)
	for n := 1; n <= 25*maxKeys; n++ {
		w := inSeries(put("k", fmt.Sprint(n)), "a", n)
		f.wantResult(w, kv.StatusOK, false)
		f.wantResult(w, kv.StatusOK, true)
	}
	f.wantRecords(1)
}

func TestOlderIdempotencyKeysInASeriesAreRejected(t *testing.T) {
	f := newFixture(t)
	f.open(1)
	executed := inSeries(put("k", "executed"), "a", 8)
	abandoned := inSeries(put("k", "abandoned"), "a", 9)
	last := inSeries(put("k", "last"), "a", 10)

	f.wantResult(executed, kv.StatusOK, false)
	f.advance(sessionTimeout - 1)
	f.wantResult(inSession(last, 1, 1), kv.StatusOK, false)
	f.advance(keyWindow - 1) // the window is measured from the last write
	f.m = roundTrip(t, f.m)
	f.open(2)

	f.wantResult(executed, kv.StatusKeyReused, false)
	f.wantResult(inSession(executed, 2, 1), kv.StatusKeyReused, false)
	f.wantResult(inSession(executed, 1, 2), kv.StatusSessionUnknown, false)
	f.wantResult(abandoned, kv.StatusKeyReused, false)
	f.wantResult(inSeries(put("k", "last"), "a", 7), kv.StatusKeyReused, false)
	f.wantResult(inSeries(put("k", "from a clone"), "a", 10), kv.StatusKeyReused, false)
	f.wantResult(last, kv.StatusOK, true)
	f.wantValue("k", "last")

	fromOtherClient := executed
	fromOtherClient.ID.Scope[0] = 1
	f.wantResult(fromOtherClient, kv.StatusOK, false)
}

func TestSeriesOfIdempotencyKeysCanContinueWhenTableIsFull(t *testing.T) {
	f := newFixture(t)
	f.wantResult(inSeries(put("k", "1"), "a", 1), kv.StatusOK, false)
	for i := range maxKeys - 1 {
		f.wantResult(withIdempotencyKey(put("k", "v"), fmt.Sprint(i)), kv.StatusOK, false)
	}
	f.setLimits(func(l *kv.Limits) { l.MaxKeyBytes = f.m.Usage().KeyBytes + 10 })

	next := inSeries(optimistic("short"), "a", 2)
	first := inSeries(put("k", "1"), "b", 1)
	if f.m.ExceedsShare(&next.ID) {
		t.Error("the full idempotency table throttled an existing series of keys, want it allowed")
	}
	if !f.m.ExceedsShare(&first.ID) {
		t.Error("the full idempotency table allowed a new series of keys, want it throttled")
	}

	f.wantResult(first, kv.StatusFull, false)
	f.wantResult(next, kv.StatusOK, false)
	f.wantResult(inSeries(optimistic(strings.Repeat("long", 5)), "a", 3), kv.StatusFull, false)
	f.wantResult(next, kv.StatusOK, true)
}

func TestQuotaErrorIsRememberedForIdempotencyKeyInASeries(t *testing.T) {
	f := newFixture(t)
	f.wantResult(withIdempotencyKey(put("other", "v"), "before"), kv.StatusOK, false)
	f.apply(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 1}})
	w := inSeries(put("k", "v"), "a", 1)
	f.wantResult(w, kv.StatusOverQuota, false)

	f.apply(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 1 << 20}})
	f.m = roundTrip(t, f.m)
	f.wantResult(w, kv.StatusOverQuota, true)
	f.wantValue("k", "")
	f.wantRecords(2)
}

func TestSeriesOfIdempotencyKeysSurvivesRestore(t *testing.T) {
	f := newFixture(t)
	inBackup := inSeries(put("k", "1"), "a", 1)
	f.wantResult(inBackup, kv.StatusOK, false)

	f.m = roundTrip(t, f.m)
	f.m.BeginNewCluster(0)
	f.term = f.m.Term()

	f.wantResult(inBackup, kv.StatusOK, true)
	f.wantResult(inSeries(put("k", "500"), "a", 500), kv.StatusOK, false)
}
