package checker

import (
	"encoding/json"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/dengine/dengine/test/chaos/history"
)

// Transactions checks that each transaction was applied as many times as its response implies, and
// that the transactions and scans on each key group are strictly serializable. The latter is
// equivalent to the group being linearizable as a single object. The history must end with a scan
// of the receipts.
func Transactions(h history.History) *Finding {
	receipts := map[string]history.Item{}
	for _, o := range h.Filter(isReceiptScan) {
		for _, it := range o.Items() {
			receipts[it.Key] = it
		}
	}

	var known history.History
	for _, o := range h {
		switch {
		case isReceiptScan(o):
			continue
		case o.Kind == history.Scan:
			o.Effects = scanEffects(o)
		case o.Effects.Receipt != "":
			receipt := receipts[o.Effects.Receipt]
			delete(receipts, o.Effects.Receipt)
			if violation := checkReceipt(&o, receipt); violation != "" {
				return &Finding{Key: o.Effects.Receipt, Description: violation}
			}
			if o.Result == history.Unknown && receipt.Writes == 0 {
				continue // still not applied by the final read
			}
		}
		known = append(known, o)
	}

	// Any remaining receipt belongs to a transaction that is not in the history.
	for key := range receipts {
		return &Finding{Key: key, Description: "the transaction was executed, although its request was rejected"}
	}
	return checkSerializable(known)
}

func isReceiptScan(o history.Op) bool {
	return o.Kind == history.Scan && strings.HasSuffix(o.Key, history.ReceiptMarker)
}

func scanEffects(o history.Op) *history.Effects {
	e := &history.Effects{Saw: map[string]string{}, SawAll: true}
	for _, it := range o.Items() {
		e.Saw[it.Key] = it.Value
	}
	return e
}

// checkReceipt checks a transaction's result against its receipt. If the outcome was unknown, it
// fills in o.Effects from the receipt.
func checkReceipt(o *history.Op, receipt history.Item) string {
	lost := o.Result == history.OK && receipt.Writes == 0
	unexpected := o.Result == history.Failed && receipt.Writes > 0
	if lost || unexpected || receipt.Writes > 1 {
		return fmt.Sprintf("client %d at %s: the transaction was executed %d times, but its result was %q",
			o.Client, o.Target, receipt.Writes, o.Result)
	}
	if receipt.Writes == 0 {
		return ""
	}

	var stored history.Effects
	if err := json.Unmarshal([]byte(receipt.Value), &stored); err != nil {
		return fmt.Sprintf("the receipt is corrupt: %v", err)
	}

	switch {
	case stored.Saw == nil: // the request alone determines the effects
	case o.Result == history.Unknown:
		stored.Receipt = o.Effects.Receipt
		o.Effects = &stored
	case !maps.Equal(stored.Saw, o.Effects.Saw):
		return fmt.Sprintf("client %d at %s received the response from a run that read %v, but the committed run read %v",
			o.Client, o.Target, o.Effects.Saw, stored.Saw)
	}
	return ""
}

// checkSerializable returns a finding for the first group whose transactions have no serial order
// consistent with real time.
func checkSerializable(h history.History) *Finding {
	model := porcupine.Model{
		Init:  func() any { return group{} },
		Step:  func(state, in, _ any) (bool, any) { return state.(group).step(in.(history.Op).Effects) },
		Equal: func(a, b any) bool { return maps.Equal(a.(group), b.(group)) },
	}

	deadline := time.Now().Add(checkTimeout)
	return checkEachKey(h, func(h history.History) string { return checkModel(model, h, deadline, "strictly serializable") })
}

// group is the model's state for one key group. It never contains empty values.
type group map[string]string

// step reports whether e is legal in state g, and returns the next state.
func (g group) step(e *history.Effects) (bool, group) {
	wrongCount := e.Cleared != nil && *e.Cleared != len(g)
	spuriousFailure := len(e.FailedChecks) > 0 && g.contains(e.FailedChecks)
	hasPhantom := e.SawAll && !g.isSubsetOf(e.Saw)
	if !g.contains(e.Saw) || wrongCount || spuriousFailure || hasPhantom {
		return false, g
	}

	next := group{}
	if !e.Clears {
		maps.Copy(next, g)
	}
	maps.Copy(next, e.Wrote)
	maps.DeleteFunc(next, func(_, value string) bool { return value == "" })
	if e.CounterKey != "" {
		next[e.CounterKey] = strconv.Itoa(history.Number(next[e.CounterKey]) + 1)
	}
	return e.CounterValue == "" || e.CounterValue == next[e.CounterKey], next
}

// contains reports whether every key in values has the same value in g.
func (g group) contains(values map[string]string) bool {
	for key, value := range values {
		if g[key] != value {
			return false
		}
	}
	return true
}

// isSubsetOf reports whether every entry of g is also in values.
func (g group) isSubsetOf(values map[string]string) bool { return group(values).contains(g) }
