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

// Transactions checks that each transaction was executed as often as its response says, and that
// the transactions and scans of each group of keys are strictly serializable. That is the same as
// linearizability of the group as one object. The history must end with a scan of the receipts.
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
				continue // it was not executed before the last read
			}
		}
		known = append(known, o)
	}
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

// checkReceipt compares the result of a transaction with its receipt, and returns a violation or "".
// It adds the effects in the receipt to o.
func checkReceipt(o *history.Op, receipt history.Item) string {
	isLost := o.Result == history.OK && receipt.Writes == 0
	isUnwanted := o.Result == history.Failed && receipt.Writes > 0
	if isLost || isUnwanted || receipt.Writes > 1 {
		return fmt.Sprintf("client %d at %s: the transaction was executed %d times, and its result is %q", o.Client, o.At, receipt.Writes, o.Result)
	}
	if receipt.Writes == 0 {
		return ""
	}
	var stored history.Effects
	if err := json.Unmarshal([]byte(receipt.Value), &stored); err != nil {
		return fmt.Sprintf("the receipt is damaged: %v", err)
	}
	switch {
	case stored.Saw == nil: // the client knows the effects from its request
	case o.Result == history.Unknown:
		stored.Receipt = o.Effects.Receipt
		o.Effects = &stored
	case !maps.Equal(stored.Saw, o.Effects.Saw):
		return fmt.Sprintf("client %d at %s got the response of a run that read %v, but the committed run read %v", o.Client, o.At, o.Effects.Saw, stored.Saw)
	}
	return ""
}

// serializable returns a group whose transactions have no serial order that agrees with their times.
func serializable(h history.History) *Finding {
	model := porcupine.Model{
		Init:  func() any { return group{} },
		Step:  func(state, in, _ any) (bool, any) { return state.(group).step(in.(history.Op).Effects) },
		Equal: func(a, b any) bool { return maps.Equal(a.(group), b.(group)) },
	}
	deadline := time.Now().Add(patience)
	return eachKey(h, func(h history.History) string { return decide(model, h, deadline, "strictly serializable") })
}

// group is the state of a group of keys. It has no empty values.
type group map[string]string

// step reports whether a transaction can have its effects in this state, and returns the next state.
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

// has reports whether each of the keys has its value.
func (g group) has(values map[string]string) bool {
	for key, value := range values {
		if g[key] != value {
			return false
		}
	}
	return true
}

// isWithin reports whether values has all keys of the group.
func (g group) isWithin(values map[string]string) bool { return group(values).has(g) }
