// Package history defines the record of client operations and their results in a chaos round.
// Histories are produced by package workload and validated by package checker.
package history

import (
	"math"
	"slices"
	"strconv"
	"time"
)

// Kind is the type of an operation.
type Kind string

// Operation kinds.
const (
	Read   Kind = "read"
	Put    Kind = "put"
	Delete Kind = "delete"
	CAS    Kind = "cas"    // a put that only succeeds if the current value is Expect
	Scan   Kind = "scan"   // a read of all keys with the prefix Key
	Retry  Kind = "repeat" // an acknowledged put, resent with the same deduplication ID
	Txn    Kind = "txn"    // a transaction on keys with the prefix Key
)

// Result is an operation's outcome from the client's point of view.
type Result string

// Operation results. Rejected writes and failed reads are not recorded at all.
const (
	OK      Result = "ok"
	Failed  Result = "failed"  // a CAS found a different value, or a Retry's deduplication ID had expired
	Unknown Result = "unknown" // may take effect at any time after Call, or never
)

// Op is a single client operation. All times are measured from the start of the round using the
// same monotonic clock.
type Op struct {
	Workload string        `json:"workload"`
	Client   int           `json:"client"` // each client runs one operation at a time
	Target   string        `json:"at"`     // "lb", or the name of the node that received the request
	Key      string        `json:"key"`
	Kind     Kind          `json:"kind"`
	Value    string        `json:"value,omitempty"`  // value read or written, if any; written values are unique
	Expect   string        `json:"expect,omitempty"` // for CAS only
	Result   Result        `json:"result"`
	Call     time.Duration `json:"call_ns"`
	Return   time.Duration `json:"return_ns"` // Never if the result is unknown

	// The remaining fields are only used by some workloads.
	ETag     string   `json:"tag,omitempty"`    // from the response
	Writes   uint64   `json:"writes,omitempty"` // the key's write count, from the response
	Replayed bool     `json:"replayed,omitempty"`
	Amount   int      `json:"amount,omitempty"`  // change to the account's balance in a transfer
	Pages    [][]Item `json:"pages,omitempty"`   // Scan results in order; each page is a consistent snapshot
	Effects  *Effects `json:"effects,omitempty"` // for Txn only
}

// An Item is one entry in a scan result.
type Item struct {
	Key    string `json:"key"`
	Value  string `json:"value"`
	Writes uint64 `json:"writes"`
}

// Never is the return time of an operation that never completed. It sorts after every other time.
const Never = time.Duration(math.MaxInt64)

// IsWrite reports whether o modified its key or may have done so.
func (o Op) IsWrite() bool {
	if o.Kind == Txn {
		return o.Effects.Receipt != "" && o.Result != Failed
	}
	return (o.Kind == Put || o.Kind == Delete || o.Kind == CAS) && o.Result != Failed
}

// Items returns a scan's results with all pages concatenated.
func (o Op) Items() []Item { return slices.Concat(o.Pages...) }

// String returns a short description of the operation.
func (o Op) String() string {
	desc := ""
	switch o.Kind {
	case Read:
		desc = "read " + FormatValue(o.Value)
	case Put:
		desc = "put " + o.Value
	case Delete:
		desc = "delete"
	case CAS:
		desc = "put " + o.Value + " for " + FormatValue(o.Expect)
	}

	if o.Result != OK {
		desc += ", " + string(o.Result)
	}
	return desc + " at " + o.Target
}

// FormatValue formats a value for use in messages.
func FormatValue(value string) string {
	if value == "" {
		return "nothing"
	}
	return value
}

// Number parses value as a non-negative integer. It returns 0 if value is empty and -1 if it is
// invalid.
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

// A History is a list of operations in order of completion.
type History []Op

// Filter returns the operations for which keep returns true.
func (h History) Filter(keep func(Op) bool) History {
	var out History
	for _, o := range h {
		if keep(o) {
			out = append(out, o)
		}
	}
	return out
}

// ForWorkload returns the operations that belong to the named workload.
func (h History) ForWorkload(workload string) History {
	return h.Filter(func(o Op) bool { return o.Workload == workload })
}

// ByKey splits h into one history per key.
func (h History) ByKey() map[string]History {
	keys := map[string]History{}
	for _, o := range h {
		keys[o.Key] = append(keys[o.Key], o)
	}
	return keys
}

// LongestStall returns the longest period during which writes through the balancer were pending but
// none was acknowledged. A write with an unknown outcome is considered pending until timeout
// elapses or the history ends.
func (h History) LongestStall(timeout time.Duration) time.Duration {
	var writes History // sorted by call time below
	var ackTimes []time.Duration
	last := time.Duration(0)
	for _, o := range h {
		last = max(last, o.Call)
		if o.Target != "lb" || !o.IsWrite() {
			continue
		}
		writes = append(writes, o)
		if o.Result == OK {
			ackTimes = append(ackTimes, o.Return)
			last = max(last, o.Return)
		}
	}
	slices.SortFunc(writes, func(a, b Op) int { return int(a.Call - b.Call) })
	slices.Sort(ackTimes)

	longest, since := time.Duration(0), time.Duration(0)
	for _, end := range append(ackTimes, last) {
		if from, waiting := writes.firstWaiting(since, end, timeout); waiting {
			longest = max(longest, end-from)
		}
		since = end
	}
	return longest
}

// firstWaiting returns the earliest time between since and end at which a write was pending, and
// reports whether there was one. h must be sorted by call time.
func (h History) firstWaiting(since, end, timeout time.Duration) (from time.Duration, waiting bool) {
	// Skip writes that had already timed out.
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
