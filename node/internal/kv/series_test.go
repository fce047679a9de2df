package kv_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// inSeries returns c with the idempotency key for the given series and number.
func inSeries(c kv.Command, id string, number int) kv.Command {
	return under(c, fmt.Sprintf("%s%s:%d:text", kv.SeriesPrefix, id, number))
}

func (s *story) wantRecords(want int) {
	s.t.Helper()
	if got := s.m.Usage().Keys; got != want {
		s.t.Errorf("idempotency records = %d, want %d", got, want)
	}
}

func TestSeriesTakesOneRecord(t *testing.T) {
	s := newStory(t)
	for n := 1; n <= 25*maxKeys; n++ {
		w := inSeries(put("k", fmt.Sprint(n)), "a", n)
		s.want(w, kv.StatusOK, false)
		s.want(w, kv.StatusOK, true)
	}
	s.wantRecords(1)
}

func TestLateCopyInASeries(t *testing.T) {
	s := newStory(t)
	s.open(1)
	executed := inSeries(put("k", "executed"), "a", 8)
	abandoned := inSeries(put("k", "abandoned"), "a", 9)
	last := inSeries(put("k", "last"), "a", 10)

	s.want(executed, kv.StatusOK, false)
	s.pass(timeout - 1)
	s.want(in(last, 1, 1), kv.StatusOK, false)
	s.pass(window - 1) // the window is measured from the last write
	s.m = restored(t, s.m)
	s.open(2)

	s.want(executed, kv.StatusKeyReused, false)
	s.want(in(executed, 2, 1), kv.StatusKeyReused, false)
	s.want(in(executed, 1, 2), kv.StatusSessionUnknown, false)
	s.want(abandoned, kv.StatusKeyReused, false)
	s.want(inSeries(put("k", "last"), "a", 7), kv.StatusKeyReused, false)
	s.want(inSeries(put("k", "from a clone"), "a", 10), kv.StatusKeyReused, false)
	s.want(last, kv.StatusOK, true)
	s.holds("k", "last")

	ofAnotherClient := executed
	ofAnotherClient.ID.Scope[0] = 1
	s.want(ofAnotherClient, kv.StatusOK, false)
}

func TestSeriesGoesOnInAFullTable(t *testing.T) {
	s := newStory(t)
	s.want(inSeries(put("k", "1"), "a", 1), kv.StatusOK, false)
	for i := range maxKeys - 1 {
		s.want(under(put("k", "v"), fmt.Sprint(i)), kv.StatusOK, false)
	}
	s.mark(func(l *kv.Limits) { l.MaxKeyBytes = s.m.Usage().KeyBytes + 10 })

	next := inSeries(optimistic("short"), "a", 2)
	first := inSeries(put("k", "1"), "b", 1)
	if s.m.ExceedsShare(&next.ID) {
		t.Error("ExceedsShare = true for an existing series, want false")
	}
	if !s.m.ExceedsShare(&first.ID) {
		t.Error("ExceedsShare = false for a new series, want true")
	}

	s.want(first, kv.StatusFull, false)
	s.want(next, kv.StatusOK, false)
	s.want(inSeries(optimistic(strings.Repeat("long", 5)), "a", 3), kv.StatusFull, false)
	s.want(next, kv.StatusOK, true)
}

func TestSeriesStoresARefusalByTheQuota(t *testing.T) {
	s := newStory(t)
	s.want(under(put("other", "v"), "before"), kv.StatusOK, false)
	s.do(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 1}})
	w := inSeries(put("k", "v"), "a", 1)
	s.want(w, kv.StatusOverQuota, false)

	s.do(kv.Command{Op: kv.OpQuota, Quota: kv.Quota{MaxDataBytes: 1 << 20}})
	s.m = restored(t, s.m)
	s.want(w, kv.StatusOverQuota, true)
	s.holds("k", "")
	s.wantRecords(2)
}

func TestSeriesContinuesAfterARestore(t *testing.T) {
	s := newStory(t)
	inBackup := inSeries(put("k", "1"), "a", 1)
	s.want(inBackup, kv.StatusOK, false)

	s.m = restored(t, s.m)
	s.m.BeginNewCluster(0)
	s.term = s.m.Term()

	s.want(inBackup, kv.StatusOK, true)
	s.want(inSeries(put("k", "500"), "a", 500), kv.StatusOK, false)
}
