package checker

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// The bank's initial state.
const (
	Accounts = 6
	opening  = 100 // also the balance of an account whose key does not exist yet
)

// Balance parses an account's value. It returns -1 if the value is not a number.
func Balance(value string) int {
	if value == "" {
		return opening
	}
	return history.Number(value)
}

// Bank checks transfers between accounts. The balances in a scan must add up to the initial total,
// minus any money in transit.
func Bank(h history.History) *Finding {
	moves := h.Only(func(o history.Op) bool { return o.Amount != 0 && o.IsWrite() })
	for _, o := range h {
		if o.Kind != history.Scan {
			continue
		}
		if what := sum(o, moves); what != "" {
			return &Finding{Key: o.Key, What: what}
		}
	}
	return nil
}

// checkTotal checks a scan of all accounts. The scan must reflect every withdrawal and deposit that
// was acknowledged before it started, and may reflect those that were concurrent or have an unknown
// outcome. The total can never exceed the initial total.
func sum(look history.Op, moves history.History) string {
	const all = Accounts * opening
	total, least, most := all, all, all
	var balances []string
	for _, it := range look.Items() {
		held := Balance(it.Value)
		if held < 0 {
			return fmt.Sprintf("%s holds %q, which no client wrote", it.Key, it.Value)
		}
		total += held - opening
		balances = append(balances, strconv.Itoa(held))
	}

	for _, m := range moves {
		sure, may := m.Result == history.OK && m.Return < look.Call, m.Call < look.Return
		if sure || may && m.Amount < 0 {
			least += m.Amount
		}
		if sure || may && m.Amount > 0 {
			most += m.Amount
		}
	}

	if most = min(most, all); total >= least && total <= most {
		return ""
	}
	return fmt.Sprintf("client %d at %s, in a read that started at %v, saw balances %s = %d, want %d to %d",
		look.Client, look.At, look.Call, strings.Join(balances, "+"), total, least, most)
}

// scanPrefix returns key up to and including its last dash. This is the prefix that clients scan to
// find it.
func prefix(key string) string { return key[:strings.LastIndexByte(key, '-')+1] }

// Set checks elements that are written once and scanned by prefix. A scan must include every
// element that was acknowledged or observed before it started. It must not include an element that
// was never written, or written twice.
func Set(h history.History) *Finding {
	puts, there := map[string]history.Op{}, presence{}
	for _, o := range h {
		if o.Kind != history.Put {
			continue
		}
		if o.Result == history.Failed {
			what := fmt.Sprintf("client %d at %s: a new element was rejected as already existing", o.Client, o.At)
			return &Finding{Key: o.Key, What: what}
		}
		if puts[o.Key] = o; o.Result == history.OK {
			there.note(o.Key, o.Return)
		}
	}

	scans := h.Only(func(o history.Op) bool { return o.Kind == history.Scan })
	for _, s := range scans {
		for _, it := range s.Items() {
			there.note(it.Key, s.Return)
		}
	}

	for _, s := range scans {
		if key, what := elements(s, puts, there); what != "" {
			what = fmt.Sprintf("client %d at %s, in a scan that started at %v: %s", s.Client, s.At, s.Call, what)
			return &Finding{Key: key, What: what}
		}
	}
	return nil
}

// presence records the earliest time at which each element is known to have existed. It is indexed
// by prefix and then by key.
type presence map[string]map[string]time.Duration

func (p presence) note(key string, since time.Duration) {
	group := prefix(key)
	if p[group] == nil {
		p[group] = map[string]time.Duration{}
	}
	if first, ok := p[group][key]; !ok || since < first {
		p[group][key] = since
	}
}

// checkSetScan returns the key of an element that is wrong or missing in scan, along with the
// violation.
func elements(scan history.Op, puts map[string]history.Op, there presence) (key, what string) {
	seen := map[string]bool{}
	for _, it := range scan.Items() {
		put, ok := puts[it.Key]
		switch {
		case !ok || put.Call >= scan.Return:
			return it.Key, "it appeared before it was written, or after its write was rejected"
		case seen[it.Key]:
			return it.Key, "it appears twice"
		case it.Writes != 1 || it.Value != put.Value:
			return it.Key, fmt.Sprintf("its value is %q, written %d times: want %q, written once", it.Value, it.Writes, put.Value)
		}
		seen[it.Key] = true
	}

	for key, since := range there[scan.Key] {
		if since < scan.Call && !seen[key] {
			return key, fmt.Sprintf("it is missing, but existed at %v", since)
		}
	}
	return "", ""
}

// Rungs is the number of keys in a ladder.
const Rungs = 5

// Ladders checks groups of keys ("rungs") that a single client writes in a fixed order, waiting for
// each write to be acknowledged. The client sets every rung to 1, then every rung to 2, and so on.
// In any valid state, the values therefore never increase from one rung to the next and differ by
// at most one. Each rung's write count must equal its value.
func Ladders(h history.History) *Finding {
	looks, steps := map[string]history.History{}, map[string]history.History{}
	for _, o := range h {
		if o.Kind == history.Scan {
			looks[o.Key] = append(looks[o.Key], o)
		} else {
			steps[prefix(o.Key)] = append(steps[prefix(o.Key)], o)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(looks)) {
		if what := ladder(name, looks[name], steps[name]); what != "" {
			return &Finding{Key: name, What: what}
		}
	}
	return nil
}

// checkLadder checks the scans of one ladder against its writes.
func ladder(name string, looks, steps history.History) string {
	acked, begun := [Rungs]watermark{}, [Rungs]map[int]time.Duration{}
	for r := range Rungs {
		own := steps.Only(func(o history.Op) bool { return o.Key == name+strconv.Itoa(r) })
		acked[r] = newWatermark(own, func(o history.Op) (int, bool) { return history.Number(o.Value), o.Result == history.OK })
		begun[r] = map[int]time.Duration{}
		for _, o := range own {
			begun[r][history.Number(o.Value)] = o.Call
		}
	}

	for _, o := range looks {
		seen, what := pages(name, o)
		for r := 0; r < Rungs && what == ""; r++ {
			first, written := begun[r][seen[r]]
			switch was := acked[r].before(o.Call); {
			case seen[r] < was:
				what = fmt.Sprintf("rung %d is %d, but had already reached %d", r, seen[r], was)
			case seen[r] > 0 && (!written || first >= o.Return):
				what = fmt.Sprintf("rung %d is %d before this number was written", r, seen[r])
			}
		}
		if what != "" {
			return fmt.Sprintf("client %d at %s, in a read that started at %v: %s; it saw %v",
				o.Client, o.At, o.Call, what, o.Pages)
		}
	}
	return ""
}

// checkPages checks each page of a scan and returns the value of each rung, using 0 for missing
// rungs. A page must not be older than the previous page, so its first rung can be at most one less
// than that page's last rung.
func pages(name string, look history.Op) (seen [Rungs]int, what string) {
	next, before := 0, 0
	for i, page := range look.Pages {
		numbers := []int{}
		for _, it := range page {
			n := history.Number(it.Value)
			if it.Key != name+strconv.Itoa(next) || next == Rungs {
				return seen, fmt.Sprintf("%s exists, but the rung before it does not", it.Key)
			}
			if it.Writes != uint64(n) {
				return seen, fmt.Sprintf("rung %d is %d, but was written %d times", next, n, it.Writes)
			}
			seen[next] = n
			numbers = append(numbers, n)
			next++
		}

		if i == len(look.Pages)-1 {
			numbers = append(numbers, make([]int, Rungs-next)...) // pad with zeros for the missing rungs
		}
		if len(numbers) == 0 {
			continue
		}

		last := numbers[len(numbers)-1]
		if numbers[0]-last > 1 || !slices.IsSortedFunc(numbers, func(a, b int) int { return b - a }) {
			return seen, fmt.Sprintf("page %d shows a state that never existed", i+1)
		}
		if i > 0 && numbers[0] < before-1 {
			return seen, fmt.Sprintf("page %d shows an older state than page %d", i+1, i)
		}
		before = last
	}
	return seen, ""
}
