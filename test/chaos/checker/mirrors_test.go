package checker

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

func TestCheckerDetectsWatchersThatMissChanges(t *testing.T) {
	t.Parallel()
	// Step n completes at time n, for n from 1 to 8. A scan at time 10 sees that the first lease
	// has expired.
	const spokes = "counter=8 spoke5=5 spoke6=6 spoke0=7 spoke1=8"
	const state = spokes + " lease000000008=8"
	scan := func(call time.Duration, keys string) history.Op {
		var page []history.Item
		for pair := range strings.FieldsSeq(keys) {
			key, value, _ := strings.Cut(pair, "=")
			page = append(page, history.Item{Key: "w-" + key, Value: value})
		}
		return history.Op{
			Key: "w-", Kind: history.Scan, Result: history.OK,
			Call: call, Return: max(call, 9) + 1, Pages: [][]history.Item{page},
		}
	}

	for name, tt := range map[string]struct {
		mirror history.Op
		want   string
	}{
		"up to date":          {scan(20, state), ""},
		"all leases are gone": {scan(20, spokes), ""},
		"stale eventual read": {scan(0, "counter=2 spoke1=1 spoke2=2"), ""},
		"a missed deletion":   {scan(20, state+" spoke4=4"), "no state"},
		"a missed write":      {scan(20, strings.Replace(state, "spoke1=8", "spoke1=1", 1)), "no state"},
		"wrong lease expired": {scan(20, spokes+" lease000000004=4"), "no state"},
		"a missed expiry":     {scan(20, state+" lease000000004=4"), "had already expired"},
		"a stale copy":        {scan(20, "counter=2 spoke1=1 spoke2=2"), "the counter was already 8"},
	} {
		h := history.History{scan(9, state), tt.mirror}
		for n := range time.Duration(8) {
			h = append(h, history.Op{
				Key: "w-counter", Kind: history.CAS, Value: strconv.Itoa(int(n + 1)), Result: history.OK, Call: n, Return: n + 1,
			})
		}

		got := ""
		if f := Mirrors(h); f != nil {
			got = f.Description
		}
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: the checker reported %q, want %q", name, got, tt.want)
		}
	}
}
