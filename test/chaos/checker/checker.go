// Package checker validates operation histories. Each workload has a checker for the invariants
// that must hold no matter what fails in the cluster. A write with an unknown outcome may take
// effect at any later time, or never. The package has no dependency on clients or clusters.
package checker

import (
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// A Finding describes a violation found in a history.
type Finding struct {
	Key      string
	What     string
	Register bool // the key's history can be passed to Visualize
}

// checkEachKey calls check on each key's history and returns the first finding, or nil if there is
// none. Like the other check functions in this package, check returns "" for a valid history.
func eachKey(h history.History, judge func(history.History) (violation string)) *Finding {
	keys := h.ByKey()
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if what := judge(keys[key]); what != "" {
			return &Finding{Key: key, What: what}
		}
	}
	return nil
}

// A watermark gives a lower bound for a monotonically increasing value at any point in time, based
// on the operations that had completed by then.
type watermark struct {
	ends  []time.Duration
	marks []int // marks[i] is the highest value observed by times[i]
}

// newWatermark builds a watermark from the completed operations for which observe returns a value.
func newWatermark(h history.History, shows func(history.Op) (mark int, ok bool)) watermark {
	ended := h.Only(func(o history.Op) bool { _, ok := shows(o); return ok && o.Return != history.Never })
	slices.SortFunc(ended, func(a, b history.Op) int { return int(a.Return - b.Return) })

	w, highest := watermark{}, 0
	for _, o := range ended {
		mark, _ := shows(o)
		highest = max(highest, mark)
		w.ends, w.marks = append(w.ends, o.Return), append(w.marks, highest)
	}
	return w
}

// before returns the highest value observed before t, or 0 if there is none.
func (w watermark) before(t time.Duration) int {
	n := sort.Search(len(w.ends), func(i int) bool { return w.ends[i] >= t })
	if n == 0 {
		return 0
	}
	return w.marks[n-1]
}

// Counters checks keys that clients increment with CAS. Each number must be written exactly once,
// in sequence, by a write that was not rejected. A read must never return a lower number than an
// earlier read or write. Together, these imply that the final value is at least the number of
// acknowledged increments and at most the number that may have been applied.
func Counters(h history.History) *Finding { return eachKey(h, counter) }

func counter(h history.History) string {
	begun, acked := map[int]time.Duration{}, map[int]history.Op{} // keyed by the number written
	for _, o := range h.Only(history.Op.IsWrite) {
		n := history.Number(o.Value)
		if first, ok := begun[n]; !ok || o.Call < first {
			begun[n] = o.Call
		}
		if o.Result != history.OK {
			continue
		}
		if other, twice := acked[n]; twice {
			return fmt.Sprintf("the increment from %[3]d to %[4]d was acknowledged to both client %[1]d and client %[2]d",
				other.Client, o.Client, n-1, n)
		}
		acked[n] = o
	}

	// Every observed number must be up to date and come from a write that had already started.
	reached := func(o history.Op) (int, bool) { return history.Number(o.Value), o.Result == history.OK }
	least, most := newWatermark(h, reached), 0
	for _, o := range h {
		saw, ok := reached(o)
		if !ok {
			continue
		}
		most = max(most, saw)
		if o.Kind == history.CAS {
			saw-- // a successful CAS saw the previous number
		}

		if was := least.before(o.Call); saw < was {
			return fmt.Sprintf("client %d at %s saw %d in an operation that started at %v, but the counter was already %d",
				o.Client, o.At, saw, o.Call, was)
		}
		if first, ok := begun[saw]; saw != 0 && (!ok || first >= o.Return) {
			return fmt.Sprintf("client %d at %s saw %d before it was written, or after its write was rejected", o.Client, o.At, saw)
		}
	}

	// No number may be skipped.
	for n := range most {
		if _, ok := begun[n+1]; !ok {
			return fmt.Sprintf("the counter reached %d, but %d was not written, or its write was rejected", most, n+1)
		}
	}
	return ""
}

// Lists checks keys that clients append to with CAS. Every value must be a prefix of the longest
// one, and a read must never return a shorter list than an earlier read or write. Each element must
// have been appended exactly once, by a write that was not rejected.
func Lists(h history.History) *Finding { return eachKey(h, list) }

func list(h history.History) string {
	shown := h.Only(func(o history.Op) bool { return o.Result == history.OK })
	longest := ""
	for _, o := range shown {
		if len(o.Value) > len(longest) {
			longest = o.Value
		}
	}

	least := newWatermark(shown, func(o history.Op) (int, bool) { return len(o.Value), true })
	for _, o := range shown {
		if o.Value != "" && !strings.HasPrefix(longest+" ", o.Value+" ") {
			return fmt.Sprintf("client %d at %s saw the list %s, which is not a prefix of the longest list %s",
				o.Client, o.At, tail(o.Value), tail(longest))
		}
		saw := o.Value
		if o.Kind == history.CAS {
			saw = o.Expect
		}
		if was := least.before(o.Call); len(saw) < was {
			return fmt.Sprintf("client %d at %s, in an operation that started at %v, saw %s, but the list was already %s",
				o.Client, o.At, o.Call, tail(saw), tail(longest[:was]))
		}
	}

	appended, seen := map[string]bool{}, map[string]bool{}
	for _, o := range h.Only(history.Op.IsWrite) {
		words := strings.Fields(o.Value)
		appended[words[len(words)-1]] = true
	}
	for _, element := range strings.Fields(longest) {
		switch {
		case seen[element]:
			return fmt.Sprintf("%s is in the list twice: %s", element, tail(longest))
		case !appended[element]:
			return fmt.Sprintf("%s is in the list, although its write was rejected: %s", element, tail(longest))
		}
		seen[element] = true
	}
	return ""
}

// abbreviate formats a list for a message, reducing a long one to its length and last few elements.
func tail(list string) string {
	const most = 4
	words := strings.Fields(list)
	if len(words) <= most {
		return fmt.Sprint(words)
	}
	return fmt.Sprintf("%d elements ending in %v", len(words), words[len(words)-most:])
}
