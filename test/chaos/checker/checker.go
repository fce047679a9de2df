// Package checker checks histories. Each workload has a checker with the rules that hold whatever fails in the cluster.
// If the outcome of a write is unknown to the client, the write may have been executed at any later time, or never. The
// package is pure: it uses neither clients nor clusters.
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

// Finding is a violation in a history.
type Finding struct {
	Key      string
	What     string
	Register bool // Picture can draw the history of the key
}

// eachKey calls judge for the history of each key, and returns the first finding, or nil.
func eachKey(h history.History, judge func(history.History) (violation string)) *Finding {
	keys := h.ByKey()
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if what := judge(keys[key]); what != "" {
			return &Finding{Key: key, What: what}
		}
	}
	return nil
}

// watermark has the minimum of a value that only grows, for each moment: the operations that had ended by then show it.
type watermark struct {
	ends  []time.Duration
	marks []int // the highest value that these operations show
}

// newWatermark returns the watermark for the operations that show a value.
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

// before returns the minimum of the value before t, or 0 if it is unknown.
func (w watermark) before(t time.Duration) int {
	n := sort.Search(len(w.ends), func(i int) bool { return w.ends[i] >= t })
	if n == 0 {
		return 0
	}
	return w.marks[n-1]
}

// Counters checks keys that clients increment by CAS. Each number is written once, as the successor of the previous
// one, by a write that was not rejected. No read returns a lower number than a read or a write before it. So the final
// number lies between the number of acknowledged increments, and the number of those that may have been executed.
func Counters(h history.History) *Finding { return eachKey(h, counter) }

func counter(h history.History) string {
	begun, acked := map[int]time.Duration{}, map[int]history.Op{} // by the written number
	for _, o := range h.Only(history.Op.IsWrite) {
		n := history.Number(o.Value)
		if first, ok := begun[n]; !ok || o.Call < first {
			begun[n] = o.Call
		}
		if o.Result != history.OK {
			continue
		}
		if other, twice := acked[n]; twice {
			return fmt.Sprintf("the increment from %[3]d to %[4]d was acknowledged to clients %[1]d and %[2]d", other.Client, o.Client, n-1, n)
		}
		acked[n] = o
	}
	reached := func(o history.Op) (int, bool) { return history.Number(o.Value), o.Result == history.OK }
	least, most := newWatermark(h, reached), 0
	for _, o := range h {
		saw, ok := reached(o)
		if !ok {
			continue
		}
		most = max(most, saw)
		if o.Kind == history.CAS {
			saw-- // a CAS shows the previous number
		}
		if was := least.before(o.Call); saw < was {
			return fmt.Sprintf("client %d at %s saw %d in an operation that started at %v: it was %d before", o.Client, o.At, saw, o.Call, was)
		}
		if first, ok := begun[saw]; saw != 0 && (!ok || first >= o.Return) {
			return fmt.Sprintf("client %d at %s saw %d before it was written, or although the write was rejected", o.Client, o.At, saw)
		}
	}
	for n := range most {
		if _, ok := begun[n+1]; !ok {
			return fmt.Sprintf("the counter reached %d, but %d was not written, or its write was rejected", most, n+1)
		}
	}
	return ""
}

// Lists checks keys to which clients append elements by CAS. Every value is a prefix of the longest value. No read
// returns a shorter value than a read or a write before it. Each element was appended once, by a write that was not
// rejected.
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
			return fmt.Sprintf("client %d at %s: the list was %s, which is not a prefix of another value: %s", o.Client, o.At, tail(o.Value), tail(longest))
		}
		saw := o.Value
		if o.Kind == history.CAS {
			saw = o.Expect
		}
		if was := least.before(o.Call); len(saw) < was {
			return fmt.Sprintf("client %d at %s, in an operation that started at %v: the list was %s, but it had been %s", o.Client, o.At, o.Call, tail(saw), tail(longest[:was]))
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

// tail returns the length and the end of a list for people.
func tail(list string) string {
	const most = 4
	words := strings.Fields(list)
	if len(words) <= most {
		return fmt.Sprint(words)
	}
	return fmt.Sprintf("%d elements to %v", len(words), words[len(words)-most:])
}
