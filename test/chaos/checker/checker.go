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
	Key         string
	Description string
	IsRegister  bool // the key's history can be passed to Visualize
}

// checkEachKey calls check on each key's history and returns the first finding, or nil if there is
// none. Like the other check functions in this package, check returns "" for a valid history.
func checkEachKey(h history.History, check func(history.History) (violation string)) *Finding {
	keys := h.ByKey()
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if violation := check(keys[key]); violation != "" {
			return &Finding{Key: key, Description: violation}
		}
	}
	return nil
}

// A watermark gives a lower bound for a monotonically increasing value at any point in time, based
// on the operations that had completed by then.
type watermark struct {
	times []time.Duration
	marks []int // marks[i] is the highest value observed by times[i]
}

// newWatermark builds a watermark from the completed operations for which observe returns a value.
func newWatermark(h history.History, observe func(history.Op) (mark int, ok bool)) watermark {
	completed := h.Filter(func(o history.Op) bool { _, ok := observe(o); return ok && o.Return != history.Never })
	slices.SortFunc(completed, func(a, b history.Op) int { return int(a.Return - b.Return) })

	w, highest := watermark{}, 0
	for _, o := range completed {
		mark, _ := observe(o)
		highest = max(highest, mark)
		w.times, w.marks = append(w.times, o.Return), append(w.marks, highest)
	}
	return w
}

// before returns the highest value observed before t, or 0 if there is none.
func (w watermark) before(t time.Duration) int {
	n := sort.Search(len(w.times), func(i int) bool { return w.times[i] >= t })
	if n == 0 {
		return 0
	}
	return w.marks[n-1]
}

// Counters checks keys that clients increment with CAS. Each number must be written exactly once,
// in sequence, by a write that was not rejected. A read must never return a lower number than an
// earlier read or write. Together, these imply that the final value is at least the number of
// acknowledged increments and at most the number that may have been applied.
func Counters(h history.History) *Finding { return checkEachKey(h, checkCounter) }

func checkCounter(h history.History) string {
	firstCall, acked := map[int]time.Duration{}, map[int]history.Op{} // keyed by the number written
	for _, o := range h.Filter(history.Op.IsWrite) {
		n := history.Number(o.Value)
		if first, ok := firstCall[n]; !ok || o.Call < first {
			firstCall[n] = o.Call
		}
		if o.Result != history.OK {
			continue
		}
		if other, dup := acked[n]; dup {
			return fmt.Sprintf("the increment from %[3]d to %[4]d was acknowledged to both client %[1]d and client %[2]d",
				other.Client, o.Client, n-1, n)
		}
		acked[n] = o
	}

	// Every observed number must be up to date and come from a write that had already started.
	observe := func(o history.Op) (int, bool) { return history.Number(o.Value), o.Result == history.OK }
	floor, highest := newWatermark(h, observe), 0
	for _, o := range h {
		saw, ok := observe(o)
		if !ok {
			continue
		}
		highest = max(highest, saw)
		if o.Kind == history.CAS {
			saw-- // a successful CAS saw the previous number
		}

		if earlier := floor.before(o.Call); saw < earlier {
			return fmt.Sprintf("client %d at %s saw %d in an operation that started at %v, but the counter was already %d",
				o.Client, o.Target, saw, o.Call, earlier)
		}
		if first, ok := firstCall[saw]; saw != 0 && (!ok || first >= o.Return) {
			return fmt.Sprintf("client %d at %s saw %d before it was written, or after its write was rejected", o.Client, o.Target, saw)
		}
	}

	// No number may be skipped.
	for n := range highest {
		if _, ok := firstCall[n+1]; !ok {
			return fmt.Sprintf("the counter reached %d, but %d was not written, or its write was rejected", highest, n+1)
		}
	}
	return ""
}

// Lists checks keys that clients append to with CAS. Every value must be a prefix of the longest
// one, and a read must never return a shorter list than an earlier read or write. Each element must
// have been appended exactly once, by a write that was not rejected.
func Lists(h history.History) *Finding { return checkEachKey(h, checkList) }

func checkList(h history.History) string {
	succeeded := h.Filter(func(o history.Op) bool { return o.Result == history.OK })
	longest := ""
	for _, o := range succeeded {
		if len(o.Value) > len(longest) {
			longest = o.Value
		}
	}

	floor := newWatermark(succeeded, func(o history.Op) (int, bool) { return len(o.Value), true })
	for _, o := range succeeded {
		if o.Value != "" && !strings.HasPrefix(longest+" ", o.Value+" ") {
			return fmt.Sprintf("client %d at %s saw the list %s, which is not a prefix of the longest list %s",
				o.Client, o.Target, abbreviate(o.Value), abbreviate(longest))
		}
		saw := o.Value
		if o.Kind == history.CAS {
			saw = o.Expect
		}
		if earlier := floor.before(o.Call); len(saw) < earlier {
			return fmt.Sprintf("client %d at %s, in an operation that started at %v, saw %s, but the list was already %s",
				o.Client, o.Target, o.Call, abbreviate(saw), abbreviate(longest[:earlier]))
		}
	}

	appended, seen := map[string]bool{}, map[string]bool{}
	for _, o := range h.Filter(history.Op.IsWrite) {
		words := strings.Fields(o.Value)
		appended[words[len(words)-1]] = true
	}
	for element := range strings.FieldsSeq(longest) {
		switch {
		case seen[element]:
			return fmt.Sprintf("%s is in the list twice: %s", element, abbreviate(longest))
		case !appended[element]:
			return fmt.Sprintf("%s is in the list, although its write was rejected: %s", element, abbreviate(longest))
		}
		seen[element] = true
	}
	return ""
}

// abbreviate formats a list for a message, reducing a long one to its length and last few elements.
func abbreviate(list string) string {
	const maxShown = 4
	words := strings.Fields(list)
	if len(words) <= maxShown {
		return fmt.Sprint(words)
	}
	return fmt.Sprintf("%d elements ending in %v", len(words), words[len(words)-maxShown:])
}
