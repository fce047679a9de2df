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
	for _, o := range h.Only(isScanOfReceipts) {
		for _, it := range o.Items() {
			receipts[it.Key] = it
		}
	}

	var known history.History
	for _, o := range h {
		switch {
		case isScanOfReceipts(o):
			continue
		case o.Kind == history.Scan:
			o.Effects = effectsOfScan(o)
		case o.Effects.Receipt != "":
			receipt := receipts[o.Effects.Receipt]
			delete(receipts, o.Effects.Receipt)
			if what := checkReceipt(&o, receipt); what != "" {
				return &Finding{Key: o.Effects.Receipt, What: what}
			}
			if o.Result == history.Unknown && receipt.Writes == 0 {
				continue // still not applied by the final read
			}
		}
		known = append(known, o)
	}

	// Any remaining receipt belongs to a transaction that is not in the history.
	for key := range receipts {
		return &Finding{Key: key, What: "the transaction was executed, although its request was rejected"}
	}
	return serializable(known)
}

func isScanOfReceipts(o history.Op) bool {
	return o.Kind == history.Scan && strings.HasSuffix(o.Key, history.Receipts)
}

func effectsOfScan(o history.Op) *history.Effects {
	e := &history.Effects{Saw: map[string]string{}, SawAll: true}
	for _, it := range o.Items() {
		e.Saw[it.Key] = it.Value
	}
	return e
}

// checkReceipt checks a transaction's result against its receipt. If the outcome was unknown, it
// fills in o.Effects from the receipt.
func checkReceipt(o *history.Op, receipt history.Item) string {
	isLost := o.Result == history.OK && receipt.Writes == 0
	isUnwanted := o.Result == history.Failed && receipt.Writes > 0
	if isLost || isUnwanted || receipt.Writes > 1 {
		return fmt.Sprintf("client %d at %s: the transaction was executed %d times, but its result was %q",
			o.Client, o.At, receipt.Writes, o.Result)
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
			o.Client, o.At, o.Effects.Saw, stored.Saw)
	}
	return ""
}

// checkSerializable returns a finding for the first group whose transactions have no serial order
// consistent with real time.
func serializable(h history.History) *Finding {
	model := porcupine.Model{
		Init:  func() any { return group{} },
		Step:  func(state, in, _ any) (bool, any) { return state.(group).step(in.(history.Op).Effects) },
		Equal: func(a, b any) bool { return maps.Equal(a.(group), b.(group)) },
	}

	deadline := time.Now().Add(patience)
	return eachKey(h, func(h history.History) string { return decide(model, h, deadline, "strictly serializable") })
}

// group is the model's state for one key group. It never contains empty values.
type group map[string]string

// step reports whether e is legal in state g, and returns the next state.
func (g group) step(e *history.Effects) (bool, group) {
	hasWrongCount := e.Cleared != nil && *e.Cleared != len(g)
	failedWithoutReason := len(e.Missed) > 0 && g.has(e.Missed)
	hasPhantom := e.SawAll && !g.isWithin(e.Saw)
	if !g.has(e.Saw) || hasWrongCount || failedWithoutReason || hasPhantom {
		return false, g
	}

	next := group{}
	if !e.Clears {
		maps.Copy(next, g)
	}
	maps.Copy(next, e.Wrote)
	maps.DeleteFunc(next, func(_, value string) bool { return value == "" })
	if e.Adds != "" {
		next[e.Adds] = strconv.Itoa(history.Number(next[e.Adds]) + 1)
	}
	return e.Sum == "" || e.Sum == next[e.Adds], next
}

// contains reports whether every key in values has the same value in g.
func (g group) has(values map[string]string) bool {
	for key, value := range values {
		if g[key] != value {
			return false
		}
	}
	return true
}

// isSubsetOf reports whether every entry of g is also in values.
func (g group) isWithin(values map[string]string) bool { return group(values).has(g) }
