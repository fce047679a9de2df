// Package history has the operations of the clients in a round, with their results. Package workload records them, and
// package checker checks them.
package history

import (
	"math"
	"slices"
	"strconv"
	"time"
)

// Kind is what an operation does to its key.
type Kind string

// Kinds of operations.
const (
	Read   Kind = "read"
	Put    Kind = "put"
	Delete Kind = "delete"
	CAS    Kind = "cas"    // a put that is executed only if the key holds Expect
	Scan   Kind = "scan"   // a read of all keys that begin with Key
	Repeat Kind = "repeat" // an acknowledged put that is sent again with its deduplication id
	Txn    Kind = "txn"    // a transaction on the keys that begin with Key
)

// Result is the result of an operation as far as the client knows it.
type Result string

// Results of operations. Rejected writes and failed reads are not operations.
const (
	OK      Result = "ok"
	Failed  Result = "failed"  // for a CAS: the key held another value; for a Repeat: the deduplication id has expired
	Unknown Result = "unknown" // it may have been executed since Call, or may be executed later
)

// Op is an operation. Times are relative to the start of the round, on one monotonic clock.
type Op struct {
	Workload string        `json:"workload"`
	Client   int           `json:"client"` // a client executes one operation after the other
	At       string        `json:"at"`     // "lb", or the name of the node that received the request
	Key      string        `json:"key"`
	Kind     Kind          `json:"kind"`
	Value    string        `json:"value,omitempty"`  // value written or read; empty: no value. Each value is written only once
	Expect   string        `json:"expect,omitempty"` // expected value of a CAS
	Result   Result        `json:"result"`
	Call     time.Duration `json:"call_ns"`
	Return   time.Duration `json:"return_ns"` // Never if the result is unknown

	// Fields that only some workloads use.
	Tag      string   `json:"tag,omitempty"`    // ETag of the response
	Writes   uint64   `json:"writes,omitempty"` // number of writes to the key, according to the response
	Replayed bool     `json:"replayed,omitempty"`
	Amount   int      `json:"amount,omitempty"`  // amount that a transfer moves to the key
	Pages    [][]Item `json:"pages,omitempty"`   // pages of a Scan, in order; each shows one state
	Effects  *Effects `json:"effects,omitempty"` // of a Txn
}

// Item is a key in the result of a scan.
type Item struct {
	Key    string `json:"key"`
	Value  string `json:"value"`
	Writes uint64 `json:"writes"`
}

// Never is later than all other times.
const Never = time.Duration(math.MaxInt64)

// IsWrite reports whether the operation has changed its key, or may have.
func (o Op) IsWrite() bool {
	if o.Kind == Txn {
		return o.Effects.Receipt != "" && o.Result != Failed
	}
	return (o.Kind == Put || o.Kind == Delete || o.Kind == CAS) && o.Result != Failed
}

// Items returns the items of all pages of a scan.
func (o Op) Items() []Item { return slices.Concat(o.Pages...) }

// String returns a short description of the operation.
func (o Op) String() string {
	what := ""
	switch o.Kind {
	case Read:
		what = "read " + Shown(o.Value)
	case Put:
		what = "put " + o.Value
	case Delete:
		what = "delete"
	case CAS:
		what = "put " + o.Value + " for " + Shown(o.Expect)
	}
	if o.Result != OK {
		what += ", " + string(o.Result)
	}
	return what + " at " + o.At
}

// Shown returns a value for people.
func Shown(value string) string {
	if value == "" {
		return "nothing"
	}
	return value
}

// Number returns the number in a value: 0 for an empty value, and -1 if the value is not a number.
func Number(value string) int {
	if value == "" {
		return 0
	}
	n, err := strconv.Atoi(value)
	if err != nil || n < 0 {
		return -1
	}
	return n
}

// History has operations in the order in which they ended.
type History []Op

// Only returns the operations for which want returns true.
func (h History) Only(want func(Op) bool) History {
	var out History
	for _, o := range h {
		if want(o) {
			out = append(out, o)
		}
	}
	return out
}

// Of returns the operations of one workload.
func (h History) Of(workload string) History {
	return h.Only(func(o Op) bool { return o.Workload == workload })
}

// ByKey returns the history of each key.
func (h History) ByKey() map[string]History {
	keys := map[string]History{}
	for _, o := range h {
		keys[o.Key] = append(keys[o.Key], o)
	}
	return keys
}

// LongestStall returns the longest time in which writes through the balancer were waiting, but none was acknowledged. A
// write of unknown outcome waited until its client's timeout, or until the end.
func (h History) LongestStall(timeout time.Duration) time.Duration {
	var writes History // sorted by their start
	var ends []time.Duration
	last := time.Duration(0)
	for _, o := range h {
		last = max(last, o.Call)
		if o.At != "lb" || !o.IsWrite() {
			continue
		}
		writes = append(writes, o)
		if o.Result == OK {
			ends = append(ends, o.Return)
			last = max(last, o.Return)
		}
	}
	slices.SortFunc(writes, func(a, b Op) int { return int(a.Call - b.Call) })
	slices.Sort(ends)
	longest, since := time.Duration(0), time.Duration(0)
	for _, end := range append(ends, last) {
		if from, waiting := writes.firstWaiting(since, end, timeout); waiting {
			longest = max(longest, end-from)
		}
		since = end
	}
	return longest
}

// firstWaiting returns when the first write started to wait, within a time without an acknowledged write, and whether
// any write waited. The result is since if a write was waiting already.
func (h History) firstWaiting(since, end, timeout time.Duration) (from time.Duration, waiting bool) {
	// Writes older than the timeout do not wait any more.
	i, _ := slices.BinarySearchFunc(h, since-timeout, func(o Op, t time.Duration) int { return int(o.Call - t) })
	for ; i < len(h) && h[i].Call < end; i++ {
		o := h[i]
		if o.Call >= since {
			return o.Call, true
		}
		if min(o.Return, o.Call+timeout) > since {
			return since, true
		}
	}
	return 0, false
}
