package checker

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/chaos/history"
)

// A historyCase is a test case whose operations are written in parseHistory's notation.
type historyCase struct {
	name  string
	valid bool
	ops   []string
}

// runCases parses each history, calls adjust on every operation and verifies the result of check.
func runCases(t *testing.T, check func(history.History) *Finding, adjust func(*history.Op), cases []historyCase) {
	t.Helper()
	for _, tt := range cases {
		t.Run(tt.name, func(t *testing.T) {
			h := parseHistory(t, tt.ops...)
			for i := range h {
				adjust(&h[i])
			}

			f := check(h)

			wantValid(t, tt.name, f, tt.valid)
			if f != nil && (f.Key == "" || f.Description == "") {
				t.Errorf("reported violation = %+v, want it to have both a key and a description", f)
			}
		})
	}
}

// wantValid checks that f is nil if and only if the history is valid.
func wantValid(t *testing.T, name string, f *Finding, valid bool) {
	t.Helper()
	switch {
	case valid && f != nil:
		t.Errorf("%s: valid history was rejected: %+v", name, *f)
	case !valid && f == nil:
		t.Errorf("%s: invalid history was accepted", name)
	}
}

func TestCheckerDetectsLostOrRepeatedIncrements(t *testing.T) {
	t.Parallel()
	runCases(t, Counters, func(*history.Op) {}, []historyCase{
		{"sequential operations", true, []string{"read - 0..1", "cas - 1 2..3", "read 1 4..5", "cas 1 2 6..7", "read 2 8..9"}},
		{"concurrent reads see either value", true, []string{"cas - 1 0..9", "read - 1..2", "read 1 3..4", "read 1 10..11"}},
		{"value goes backwards", false, []string{"cas - 1 0..9", "read 1 3..4", "read - 5..6"}},
		{"lost write", false, []string{"cas - 1 0..1", "read - 2..3"}},
		{"lost increment, repeated by another client", false, []string{"cas - 1 0..1", "cas - 1 2..3", "read 1 4..5"}},
		{"two clients write the same number", false, []string{"cas - 1 0..9", "cas - 1 0..9"}},
		{"increment of an outdated value", false, []string{"cas - 1 0..1", "cas 1 2 2..3", "cas! 1 2 4..5", "cas 1 2 6..7"}},
		{"one increment executed twice", false, []string{"cas - 1 0..1", "read 2 2..3"}},
		{"rejected write is visible", false, []string{"cas - 1 0..1", "cas! 1 2 2..3", "read 2 4..5"}},
		{"increment builds on a rejected write", false, []string{"cas! - 1 0..1", "cas 1 2 2..3"}},
		{"unknown outcome, executed", true, []string{"cas - 1 0..", "read 1 2..3"}},
		{"unknown outcome, not executed", true, []string{"cas - 1 0..", "read - 2..3", "cas - 1 4..5", "read 1 6..7"}},
		{"two unknown outcomes, one executed", true, []string{"cas - 1 0..", "cas - 1 0..", "read 1 6..7"}},
		{"unknown outcome, executed twice", false, []string{"cas - 1 0..", "read 2 6..7"}},
		{"read before the write", false, []string{"read 1 0..1", "cas - 1 2.."}},
		{"skipped number", false, []string{"cas - 1 0..1", "cas 2 3 2..", "read 3 4..5"}},
		{"value is not a number", false, []string{"read x 0..1"}},
	})
}

func TestEachCounterIsCheckedIndependently(t *testing.T) {
	t.Parallel()
	h := parseHistory(t, "cas - 1 0..1", "cas - 1 2..3")
	h[1].Key = "other"
	if f := Counters(h); f != nil {
		t.Errorf("incrementing two different counters was reported as a violation: %+v", f)
	}
}

func TestCheckerDetectsWrongBankBalances(t *testing.T) {
	t.Parallel()
	runCases(t, Bank, func(o *history.Op) {
		if o.Kind != history.Scan {
			o.Kind, o.Amount = history.CAS, history.Number(strings.TrimPrefix(o.Value, "-"))
			if strings.HasPrefix(o.Value, "-") {
				o.Amount = -o.Amount
			}
			return
		}

		var page []history.Item
		for i, balance := range strings.Split(o.Value, ",") {
			page = append(page, history.Item{Key: fmt.Sprint(i), Value: balance})
		}
		o.Value, o.Pages = "", [][]history.Item{page}
	}, []historyCase{
		{"no transfers", true, []string{"scan 100,100 0..1"}},
		{"completed transfer", true, []string{"put -10 0..1", "put 10 2..3", "scan 90,110 4..5"}},
		{"between withdrawal and deposit", true,
			[]string{"put -10 0..1", "scan 90,100 2..3", "put 10 4..5", "scan 90,110 6..7"}},
		{"concurrent scans see either state", true, []string{"put -10 0..9", "scan 100,100 1..2", "scan 90,100 1..2"}},
		{"scan of an outdated state", false, []string{"put -10 0..1", "scan 100,100 2..3"}},
		{"withdrawn twice", false, []string{"put -10 0..1", "put 10 2..3", "scan 80,110 4..5"}},
		{"deposited twice", false, []string{"put -10 0..1", "put 10 2..3", "scan 90,120 4..5"}},
		{"deposit lost", false, []string{"put -10 0..1", "put 10 2..3", "scan 90,100 4..5"}},
		{"withdrawal lost", false, []string{"put -10 0..1", "put 10 2..3", "scan 100,110 4..5"}},
		{"rejected withdrawal is visible", false, []string{"put! -10 0..1", "scan 90,100 4..5"}},
		{"rejected deposit is visible after a second one", false,
			[]string{"put -10 0..1", "put! 10 2..3", "put 10 4..5", "scan 90,120 6..7"}},
		{"rejected deposit is visible", false, []string{"put -10 0..1", "put! 10 2..3", "scan 90,110 4..5"}},
		{"unknown withdrawal", true, []string{"put -10 0..", "scan 90,100 2..3", "scan 100,100 4..5"}},
		{"unknown deposit", true, []string{"put -10 0..1", "put 10 2..", "scan 90,100 4..5", "scan 90,110 4..5"}},
		{"scan mixes two states", false,
			[]string{"put -10 0..1", "put 10 2..3", "put -20 4..5", "put 20 6..7", "scan 70,110 8..9"}},
		{"deposit without its withdrawal", false, []string{"put -10 0..9", "put 10 0..9", "scan 100,110 1..2"}},
		{"negative balance", false, []string{"put -110 0..1", "put 110 2..3", "scan -10,210 4..5"}},
		{"negative balance of -1", false, []string{"put -101 0..1", "put 101 2..3", "scan -1,201 4..5"}},
	})
}

func TestCheckerDetectsMissingOrExtraSetElements(t *testing.T) {
	t.Parallel()
	runCases(t, Set, func(o *history.Op) {
		if o.Kind != history.Scan {
			o.Key = "s-" + o.Value
			return
		}

		var page []history.Item
		for _, element := range strings.FieldsFunc(o.Value, func(r rune) bool { return r == ',' }) {
			name, twice := strings.CutSuffix(element, "x2")
			it := history.Item{Key: "s-" + name, Value: name, Writes: 1}
			if twice {
				it.Writes = 2
			}
			page = append(page, it)
		}
		o.Key, o.Value, o.Pages = "s-", "", [][]history.Item{page}
	}, []historyCase{
		{"grows", true, []string{"scan - 0..1", "put a 2..3", "scan a 4..5", "put b 6..7", "scan a,b 8..9"}},
		{"concurrent scans see either state", true, []string{"put a 0..9", "scan - 1..2", "scan a 3..4"}},
		{"a seen element disappears", false, []string{"put a 0..9", "scan a 1..2", "scan - 3..4"}},
		{"lost write", false, []string{"put a 0..1", "scan - 2..3"}},
		{"one of two writes is lost", false, []string{"put a 0..1", "put b 0..1", "scan b 2..3"}},
		{"element was never written", false, []string{"put a 0..1", "scan a,b 2..3"}},
		{"read before the write", false, []string{"scan a 0..1", "put a 2..3"}},
		{"executed twice", false, []string{"put a 0..1", "scan ax2 2..3"}},
		{"element appears twice", false, []string{"put a 0..1", "scan a,a 2..3"}},
		{"first put of an element is rejected", false, []string{"put! a 0..1"}},
		{"unknown outcome, either state is allowed", true, []string{"put a 0..", "scan - 2..3", "scan a 4..5"}},
		{"unknown outcome, seen element disappears", false, []string{"put a 0..", "scan a 2..3", "scan - 4..5"}},
	})

	h := parseHistory(t, "put a 0..1", "scan - 2..3")
	h[0].Key, h[1].Key = "s-00-a", "s-01-"
	if f := Set(h); f != nil {
		t.Errorf("the checker wrongly required a scan to return a key outside its prefix: %+v", f)
	}
}

func TestCheckerDetectsLostOrRepeatedAppends(t *testing.T) {
	t.Parallel()
	runCases(t, Lists, func(o *history.Op) {
		o.Value, o.Expect = strings.ReplaceAll(o.Value, "+", " "), strings.ReplaceAll(o.Expect, "+", " ")
	}, []historyCase{
		{"grows", true, []string{"read - 0..1", "cas - a 2..3", "cas a a+b 4..5", "read a+b 6..7"}},
		{"concurrent scans see either state", true, []string{"cas - a 0..9", "read - 1..2", "read a 3..4"}},
		{"a seen element disappears", false, []string{"cas - a 0..9", "read a 1..2", "read - 3..4"}},
		{"lost write", false, []string{"cas - a 0..1", "read - 2..3"}},
		{"lost element in the middle", false, []string{"cas - a 0..1", "cas a a+b 2..3", "cas a a+c 4..5", "read a+c 6..7"}},
		{"two lists with different elements", false, []string{"cas - a 0..9", "cas - b 0..9"}},
		{"appended twice", false, []string{"cas - a 0..1", "cas a a+b 2..3", "read a+b+b 4..5"}},
		{"rejected append is visible", false, []string{"cas - a 0..1", "cas! a a+b 2..3", "read a+b 4..5"}},
		{"rejected append is not visible", true, []string{"cas - a 0..1", "cas! - b 2..3", "read a 4..5"}},
		{"element was never written", false, []string{"read a 0..1"}},
		{"unknown outcome, either state is allowed", true, []string{"cas - a 0..", "read - 2..3", "read a 4..5"}},
		{"unknown outcome, seen append disappears", false, []string{"cas - a 0..", "read a 2..3", "read - 4..5"}},
		{"element that is a prefix of another", false, []string{"cas - a 0..9", "cas - ab 0..9"}},
	})
}

func TestCheckerDetectsInconsistentScans(t *testing.T) {
	t.Parallel()
	runCases(t, Ladders, func(o *history.Op) {
		if o.Kind != history.Scan {
			rung, n, _ := strings.Cut(o.Value, ":")
			o.Key, o.Value = "l-"+rung, n
			return
		}

		n, text := 0, o.Value
		o.Key, o.Value = "l-", ""
		for p := range strings.SplitSeq(text, "/") {
			page := []history.Item{}
			for _, it := range strings.FieldsFunc(p, func(r rune) bool { return r == ',' }) {
				value, twice := strings.CutSuffix(it, "x")
				writes, _ := strconv.ParseUint(value, 10, 64)
				if twice {
					writes++
				}
				page = append(page, history.Item{Key: "l-" + strconv.Itoa(n), Value: value, Writes: writes})
				n++
			}
			o.Pages = append(o.Pages, page)
		}
	}, []historyCase{
		{"no writes", true, []string{"scan - 0..1"}},
		{"first writes", true, []string{"put 0:1 0..1", "scan 1 2..3", "put 1:1 4..5", "scan 1,1 6..7"}},
		{"concurrent scans see either state", true, []string{"put 0:1 0..9", "scan - 1..2", "scan 1 3..4"}},
		{"lost write", false, []string{"put 0:1 0..1", "scan - 2..3"}},
		{"read before the write", false, []string{"scan 1 0..1", "put 0:1 2..3"}},
		{"unknown outcome, either state is allowed", true, []string{"put 0:1 0..", "scan - 2..3", "scan 1 4..5"}},
		{"executed twice", false, []string{"put 0:1 0..1", "scan 1x 2..3"}},
		{"numbers increase along the ladder", false, append(writeLadderTwice(0, 9), "scan 1,2,1,1,1 1..2")},
		{"rung is two behind", false, append(writeLadderTwice(0, 9), "scan 2 1..2")},
		{"every state of a round", true, append(writeLadderTwice(0, 9), "scan 2,2,1,1,1 1..2", "scan 2,2,2,2,2 1..2", "scan 1,1,1 1..2")},
		{"final state", true, append(writeLadderTwice(0, 1), "scan 2,2,2,2,2 2..3")},
		{"outdated rung", false, append(writeLadderTwice(0, 1), "scan 2,2,2,2,1 2..3")},
		{"each page shows a later state", true,
			append(writeLadderTwice(0, 9), "scan 1,1/2,2/2 1..2", "scan 1/1,1 1..2", "scan 1,1/1 1..2")},
		{"page shows an earlier state", false, append(writeLadderTwice(0, 9), "scan 2,2/ 1..2")},
		{"page mixes two states", false, append(writeLadderTwice(0, 9), "scan 1,1/1,2/2 1..2")},
	})
}

// writeLadderTwice returns concurrent operations that write every rung of a ladder twice.
func writeLadderTwice(from, to int) (out []string) {
	for r := range Rungs {
		for n := 1; n <= 2; n++ {
			out = append(out, fmt.Sprintf("put %d:%d %d..%d", r, n, from, to))
		}
	}
	return out
}

func TestCheckerDetectsScanThatSkipsAKey(t *testing.T) {
	t.Parallel()
	h := parseHistory(t, append(writeLadderTwice(0, 9), "scan - 1..2")...)
	scan := &h[len(h)-1]
	for i := range h[:len(h)-1] {
		rung, n, _ := strings.Cut(h[i].Value, ":")
		h[i].Key, h[i].Value = "l-"+rung, n
	}
	scan.Key, scan.Pages = "l-", [][]history.Item{{{Key: "l-0", Value: "1", Writes: 1}, {Key: "l-2", Value: "1", Writes: 1}}}

	if f := Ladders(h); f == nil || !strings.Contains(f.Description, "rung before it") {
		t.Errorf("the checker reported %+v, want a violation because the scan skipped a key", f)
	}
}
