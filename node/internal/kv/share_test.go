package kv_test

import (
	"fmt"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

func ordinaryID(scope, i int) kv.DedupID {
	return kv.DedupID{Scope: kv.Scope{byte(scope), byte(scope >> 8)}, Key: fmt.Appendf(nil, "%036d", i)}
}

func newSeriesID(scope, i int) kv.DedupID {
	id := ordinaryID(scope, i)
	id.Key = fmt.Appendf(nil, "%s%020d:1", kv.SeriesPrefix, i)
	return id
}

// writeUntilRejected applies writes as a leader would, and returns how many were admitted.
func writeUntilRejected(t *testing.T, m *kv.Machine, id func(i int) kv.DedupID) int {
	t.Helper()
	for i := 0; ; i++ {
		c := put("k", "v")
		c.ID = id(i)
		if m.ExceedsShare(&c.ID) {
			return i
		}
		if apply(m, c)[0].Status == kv.StatusFull {
			t.Fatalf("the table was full after %d writes, want a rejection before that", i)
		}
	}
}

func TestFloodOfIdempotencyKeysLeavesSpaceForSeries(t *testing.T) {
	t.Parallel()
	const capacity = 1000
	for limit, set := range map[string]func(*kv.Limits){
		"count": func(l *kv.Limits) { l.MaxKeys = capacity },
		"bytes": func(l *kv.Limits) { l.MaxKeyBytes = capacity * 308 },
	} {
		for flood, tt := range map[string]struct {
			id         func(i int) kv.DedupID
			wantKeys   int
			wantSeries int // that client 0 can start afterwards
		}{
			"one client": {func(i int) kv.DedupID { return ordinaryID(0, i) }, 750, 180},
			"many clients": {func(i int) kv.DedupID {
				if i < 2 {
					return ordinaryID(0, i)
				}
				return ordinaryID(i, 0)
			}, 900, 70},
			"series": {func(i int) kv.DedupID { return newSeriesID(1, i) }, 745, 180},
		} {
			t.Run(limit+"/"+flood, func(t *testing.T) {
				m := new(kv.Machine)
				limits := kv.DefaultLimits()
				set(&limits)
				apply(m, kv.Command{Op: kv.OpTermStart, Limits: limits})

				if got := writeUntilRejected(t, m, tt.id); got < tt.wantKeys || got > 900 {
					t.Errorf("the flood added %d records, want %d to 900", got, tt.wantKeys)
				}

				m = roundTrip(t, m)
				got := writeUntilRejected(t, m, func(i int) kv.DedupID { return newSeriesID(0, i) })
				if got < tt.wantSeries {
					t.Errorf("a client could then start %d series, want at least %d", got, tt.wantSeries)
				}
				if last := newSeriesID(5000, 0); m.ExceedsShare(&last) {
					t.Error("another client's first series was rejected")
				}
			})
		}
	}
}

func TestExpiredSeriesDoNotCountTowardsShare(t *testing.T) {
	t.Parallel()
	m := new(kv.Machine)
	limits := kv.DefaultLimits()
	limits.MaxKeys = 16
	apply(m, kv.Command{Op: kv.OpTermStart, Limits: limits})
	series := func(i int) kv.DedupID { return newSeriesID(0, i) }

	want := writeUntilRejected(t, m, series)
	m.Apply(m.Index()+1, 1, &kv.Entry{Term: 1, Elapsed: limits.KeyWindow}, nil)
	if got := writeUntilRejected(t, m, series); got != want {
		t.Errorf("started %d series after the first ones expired, want %d again", got, want)
	}
}
