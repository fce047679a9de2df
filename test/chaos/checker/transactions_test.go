package checker

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

func TestCheckerDetectsTransactionAnomalies(t *testing.T) {
	t.Parallel()
	type (
		values  = map[string]string
		effects = history.Effects
		ops     = history.History
	)
	txn := func(call, end time.Duration, result history.Result, e effects) history.Op {
		return history.Op{Key: "g-", Kind: history.Txn, Call: call, Return: end, Result: result, Effects: &e}
	}
	ok := func(call, end time.Duration, e effects) history.Op { return txn(call, end, history.OK, e) }
	receipt := func(writes uint64, value string) history.Op {
		item := history.Item{Key: "r", Value: value, Writes: writes}
		return history.Op{Key: history.ReceiptMarker, Kind: history.Scan, Pages: [][]history.Item{{item}}}
	}

	a, b := values{"a": "1"}, values{"b": "1"}
	putA := ok(1, 2, effects{Wrote: a})
	withReceipt := ok(1, 2, effects{Wrote: a, Receipt: "r"})
	unknown := txn(1, history.Never, history.Unknown, effects{Receipt: "r"})
	const notSerializable = "not strictly serializable"

	for _, tt := range []struct {
		name string
		h    ops
		want string // substring of the finding, or "" if the history is valid
	}{
		{"a read during a write", ops{putA, ok(1, 3, effects{SawAll: true})}, ""},
		{"a stale read", ops{putA, ok(3, 4, effects{Saw: values{"a": ""}})}, notSerializable},
		{"a stale scan", ops{putA, {Key: "g-", Kind: history.Scan, Call: 3, Return: 4}}, notSerializable},
		{"partially visible transaction",
			ops{ok(1, 4, effects{Wrote: values{"a": "1", "b": "1"}}), ok(2, 3, effects{Saw: a, SawAll: true})}, notSerializable},
		{"second insert sees the first",
			ops{ok(1, 4, effects{SawAll: true, Wrote: a}), ok(2, 3, effects{Saw: a, SawAll: true, Wrote: b})}, ""},
		{"a phantom", ops{ok(1, 4, effects{SawAll: true, Wrote: a}), ok(2, 3, effects{SawAll: true, Wrote: b})}, notSerializable},
		{"a check that failed", ops{putA, txn(3, 4, history.Failed, effects{FailedChecks: b})}, ""},
		{"a check that should have passed", ops{putA, txn(3, 4, history.Failed, effects{FailedChecks: a})}, notSerializable},
		{"a deleted prefix", ops{putA, ok(3, 4, effects{Clears: true, Cleared: new(1)}), ok(5, 6, effects{SawAll: true})}, ""},
		{"a wrong number of deleted keys", ops{putA, ok(3, 4, effects{Clears: true, Cleared: new(0)})}, notSerializable},
		{"an addition", ops{putA, ok(3, 4, effects{CounterKey: "a", CounterValue: "2"})}, ""},
		{"a lost addition", ops{putA, ok(3, 4, effects{CounterKey: "a", CounterValue: "1"})}, notSerializable},
		{"executed once", ops{withReceipt, receipt(1, "{}")}, ""},
		{"executed twice", ops{withReceipt, receipt(2, "{}")}, "executed 2 times"},
		{"lost", ops{withReceipt}, "executed 0 times"},
		{"failed, but executed", ops{txn(1, 2, history.Failed, effects{Receipt: "r"}), receipt(1, "{}")}, "executed 1 times"},
		{"rejected, but executed", ops{receipt(1, "{}")}, "was rejected"},
		{"response from an uncommitted run", ops{withReceipt, receipt(1, `{"saw":{"b":"1"}}`)}, "the committed run"},
		{"unknown, and executed", ops{unknown, ok(3, 4, effects{Saw: a}), receipt(1, `{"saw":{},"wrote":{"a":"1"}}`)}, ""},
		{"unknown, and seen without a receipt", ops{unknown, ok(3, 4, effects{Saw: a})}, notSerializable},
	} {
		got := ""
		if f := Transactions(tt.h); f != nil {
			got = f.Description
		}
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: the checker reported %q, want %q", tt.name, got, tt.want)
		}
	}
}
