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
	Accounts       = 6
	openingBalance = 100 // also the balance of an account whose key does not exist yet
)

// Balance parses an account's value. It returns -1 if the value is not a number.
func Balance(value string) int {
	if value == "" {
		return openingBalance
	}
	return history.Number(value)
}

// Bank checks transfers between accounts. The balances in a scan must add up to the initial total,
// minus any money in transit.
func Bank(h history.History) *Finding {
	moves := h.Filter(func(o history.Op) bool { return o.Amount != 0 && o.IsWrite() })
	for _, o := range h {
		if o.Kind != history.Scan {
			continue
		}
		if violation := checkTotal(o, moves); violation != "" {
			return &Finding{Key: o.Key, Description: violation}
		}
	}
	return nil
}

// checkTotal checks a scan of all accounts. The scan must reflect every withdrawal and deposit that
// was acknowledged before it started, and may reflect those that were concurrent or have an unknown
// outcome. The total can never exceed the initial total.
func checkTotal(scan history.Op, moves history.History) string {
	const initialTotal = Accounts * openingBalance
	total, minTotal, maxTotal := initialTotal, initialTotal, initialTotal
	var balances []string
	for _, it := range scan.Items() {
		balance := Balance(it.Value)
		if balance < 0 {
			return fmt.Sprintf("%s holds %q, which no client wrote", it.Key, it.Value)
		}
		total += balance - openingBalance
		balances = append(balances, strconv.Itoa(balance))
	}

	for _, m := range moves {
		definite, possible := m.Result == history.OK && m.Return < scan.Call, m.Call < scan.Return
		if definite || possible && m.Amount < 0 {
			minTotal += m.Amount
		}
		if definite || possible && m.Amount > 0 {
			maxTotal += m.Amount
		}
	}

	if maxTotal = min(maxTotal, initialTotal); total >= minTotal && total <= maxTotal {
		return ""
	}
	return fmt.Sprintf("client %d at %s, in a read that started at %v, saw balances %s = %d, want %d to %d",
		scan.Client, scan.Target, scan.Call, strings.Join(balances, "+"), total, minTotal, maxTotal)
}

// scanPrefix returns key up to and including its last dash. This is the prefix that clients scan to
// find it.
func scanPrefix(key string) string { return key[:strings.LastIndexByte(key, '-')+1] }

// Set checks elements that are written once and scanned by prefix. A scan must include every
// element that was acknowledged or observed before it started. It must not include an element that
// was never written, or written twice.
func Set(h history.History) *Finding {
	puts, present := map[string]history.Op{}, presence{}
	for _, o := range h {
		if o.Kind != history.Put {
			continue
		}
		if o.Result == history.Failed {
			violation := fmt.Sprintf("client %d at %s: a new element was rejected as already existing", o.Client, o.Target)
			return &Finding{Key: o.Key, Description: violation}
		}
		if puts[o.Key] = o; o.Result == history.OK {
			present.record(o.Key, o.Return)
		}
	}

	scans := h.Filter(func(o history.Op) bool { return o.Kind == history.Scan })
	for _, s := range scans {
		for _, it := range s.Items() {
			present.record(it.Key, s.Return)
		}
	}

	for _, s := range scans {
		if key, violation := checkSetScan(s, puts, present); violation != "" {
			violation = fmt.Sprintf("client %d at %s, in a scan that started at %v: %s", s.Client, s.Target, s.Call, violation)
			return &Finding{Key: key, Description: violation}
		}
	}
	return nil
}

// presence records the earliest time at which each element is known to have existed. It is indexed
// by prefix and then by key.
type presence map[string]map[string]time.Duration

func (p presence) record(key string, since time.Duration) {
	group := scanPrefix(key)
	if p[group] == nil {
		p[group] = map[string]time.Duration{}
	}
	if first, ok := p[group][key]; !ok || since < first {
		p[group][key] = since
	}
}

// checkSetScan returns the key of an element that is wrong or missing in scan, along with the
// violation.
func checkSetScan(scan history.Op, puts map[string]history.Op, present presence) (key, violation string) {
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

	for key, since := range present[scan.Key] {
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
	scans, writes := map[string]history.History{}, map[string]history.History{}
	for _, o := range h {
		if o.Kind == history.Scan {
			scans[o.Key] = append(scans[o.Key], o)
		} else {
			writes[scanPrefix(o.Key)] = append(writes[scanPrefix(o.Key)], o)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(scans)) {
		if violation := checkLadder(name, scans[name], writes[name]); violation != "" {
			return &Finding{Key: name, Description: violation}
		}
	}
	return nil
}

// checkLadder checks the scans of one ladder against its writes.
func checkLadder(name string, scans, writes history.History) string {
	acked, firstCall := [Rungs]watermark{}, [Rungs]map[int]time.Duration{}
	for r := range Rungs {
		rungWrites := writes.Filter(func(o history.Op) bool { return o.Key == name+strconv.Itoa(r) })
		acked[r] = newWatermark(rungWrites, func(o history.Op) (int, bool) { return history.Number(o.Value), o.Result == history.OK })
		firstCall[r] = map[int]time.Duration{}
		for _, o := range rungWrites {
			firstCall[r][history.Number(o.Value)] = o.Call
		}
	}

	for _, o := range scans {
		seen, violation := checkPages(name, o)
		for r := 0; r < Rungs && violation == ""; r++ {
			first, written := firstCall[r][seen[r]]
			switch earlier := acked[r].before(o.Call); {
			case seen[r] < earlier:
				violation = fmt.Sprintf("rung %d is %d, but had already reached %d", r, seen[r], earlier)
			case seen[r] > 0 && (!written || first >= o.Return):
				violation = fmt.Sprintf("rung %d is %d before this number was written", r, seen[r])
			}
		}
		if violation != "" {
			return fmt.Sprintf("client %d at %s, in a read that started at %v: %s; it saw %v",
				o.Client, o.Target, o.Call, violation, o.Pages)
		}
	}
	return ""
}

// checkPages checks each page of a scan and returns the value of each rung, using 0 for missing
// rungs. A page must not be older than the previous page, so its first rung can be at most one less
// than that page's last rung.
func checkPages(name string, scan history.Op) (seen [Rungs]int, violation string) {
	next, prevLast := 0, 0
	for i, page := range scan.Pages {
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

		if i == len(scan.Pages)-1 {
			numbers = append(numbers, make([]int, Rungs-next)...) // pad with zeros for the missing rungs
		}
		if len(numbers) == 0 {
			continue
		}

		last := numbers[len(numbers)-1]
		if numbers[0]-last > 1 || !slices.IsSortedFunc(numbers, func(a, b int) int { return b - a }) {
			return seen, fmt.Sprintf("page %d shows a state that never existed", i+1)
		}
		if i > 0 && numbers[0] < prevLast-1 {
			return seen, fmt.Sprintf("page %d shows an older state than page %d", i+1, i)
		}
		prevLast = last
	}
	return seen, ""
}
