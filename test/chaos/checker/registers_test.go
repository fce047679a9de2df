package checker

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// parseHistory builds the history of a single key from lines such as these:
//
//	put a 0..1      put "a", called at time 0 and returned at time 1
//	put a 0..       no return time, so the outcome is unknown
//	read - 2..3     "-" means that the key does not exist
//	del 2..3
//	cas a b 2..3    replace "a" with "b"
//	cas! a b 2..3   "!" marks a failed operation
//
// Each operation is assigned to a different client.
func parseHistory(t *testing.T, lines ...string) history.History {
	t.Helper()
	var out history.History
	for i, line := range lines {
		words := slices.DeleteFunc(strings.Fields(line), func(word string) bool { return word == "-" })
		o := history.Op{Client: i + 1, Target: "n1", Key: "k", Result: history.OK, Return: history.Never}

		from, to, _ := strings.Cut(words[len(words)-1], "..")
		if _, err := fmt.Sscan(from, &o.Call); err != nil {
			t.Fatalf("parsing %q: %v", line, err)
		}
		if to == "" {
			o.Result = history.Unknown
		} else if _, err := fmt.Sscan(to, &o.Return); err != nil {
			t.Fatalf("parsing %q: %v", line, err)
		}

		kind, failed := strings.CutSuffix(words[0], "!")
		o.Kind = map[string]history.Kind{
			"put": history.Put, "read": history.Read, "del": history.Delete, "cas": history.CAS, "scan": history.Scan,
		}[kind]
		if failed {
			o.Result = history.Failed
		}
		if values := words[1 : len(words)-1]; len(values) > 0 {
			o.Value = values[len(values)-1]
			if o.Kind == history.CAS && len(values) == 2 {
				o.Expect = values[0]
			}
		}
		out = append(out, o)
	}
	return out
}

func TestCheckerDetectsNonLinearizableHistories(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name  string
		valid bool
		ops   []string
	}{
		{"sequential operations", true, []string{"read - 0..1", "put a 2..3", "read a 4..5", "del 6..7", "read - 8..9"}},
		{"concurrent reads see either value", true, []string{"put a 0..1", "put b 2..9", "read a 3..4", "read b 5..6"}},
		{"reads go back to an older value", false, []string{"put a 0..1", "put b 2..9", "read b 3..4", "read a 5..6"}},
		{"stale read", false, []string{"put a 0..1", "put b 2..3", "read a 4..5"}},
		{"lost write", false, []string{"put a 0..1", "read - 2..3"}},
		{"deleted value returns", false, []string{"put a 0..1", "del 2..3", "read a 4..5"}},
		{"value was never written", false, []string{"put a 0..1", "read z 2..3"}},
		{"read before the write", false, []string{"read a 0..1", "put a 2..3"}},
		{"write is executed twice", false, []string{"put a 0..1", "put b 2..3", "read b 4..5", "read a 6..7"}},

		{"unknown outcome, executed late", true, []string{"put a 0..1", "put b 2..", "read a 10..11", "read b 20..21"}},
		{"unknown outcome, never executed", true,
			[]string{"put a 0..1", "put b 2..", "read a 10..11", "put c 20..21", "read c 22..23"}},
		{"unknown outcome, seen value disappears", false, []string{"put a 0..1", "put b 2..", "read b 10..11", "read a 20..21"}},
		{"unknown outcome, read before the write", false, []string{"read b 0..1", "put b 2.."}},
		{"unknown delete, executed late", true, []string{"put a 0..1", "del 2..", "read a 10..11", "read - 20..21"}},
		{"unknown delete, deleted value returns", false, []string{"put a 0..1", "del 2..", "read - 10..11", "read a 20..21"}},
		{"unknown delete, executed after a later write", true,
			[]string{"read - 0..1", "del 0..", "put a 2..3", "read a 4..5", "read - 6..7"}},
		{"several unknown outcomes, all executed", true,
			[]string{"put a 0..", "put b 0..", "put c 0..", "read b 1..2", "read a 3..4", "read c 5..6"}},

		{"CAS", true, []string{"cas - a 0..1", "cas a b 2..3", "read b 4..5"}},
		{"CAS of an outdated value succeeds", false, []string{"put a 0..1", "put b 2..3", "cas a c 4..5"}},
		{"CAS of a missing key succeeds although it exists", false, []string{"put a 0..1", "cas - b 2..3"}},
		{"two CAS of the same value succeed", false, []string{"put a 0..1", "cas a b 2..9", "cas a c 2..9"}},
		{"failed CAS", true, []string{"put a 0..1", "put b 2..3", "cas! a c 4..5", "read b 6..7"}},
		{"CAS fails although the value matches", false, []string{"put a 0..1", "cas! a b 2..3"}},
		{"failed CAS is visible", false, []string{"put a 0..1", "put b 2..3", "cas! a c 4..5", "read c 6..7"}},
		{"unknown CAS, executed", true, []string{"put a 0..1", "cas a b 2..", "read a 3..4", "read b 5..6"}},
		{"unknown CAS, not executed", true, []string{"put a 0..1", "cas a b 2..", "put c 3..4", "read c 5..6"}},
		{"unknown CAS, executed but never read", true, []string{"put a 0..1", "cas a b 2..", "cas! a c 4..5"}},
		{"unknown CAS is visible although the value did not match", false,
			[]string{"put a 0..1", "put c 2..3", "cas a b 4..", "read b 5..6"}},
	} {
		f := checkLinearizable(parseHistory(t, tt.ops...), checkTimeout)
		wantValid(t, tt.name, f, tt.valid)
	}
}

// Keys are checked independently, so only the invalid one is reported.
func TestCheckerReportsWhichKeyIsNotLinearizable(t *testing.T) {
	t.Parallel()
	h := parseHistory(t, "put a 0..1", "read a 2..3")
	other := parseHistory(t, "put b 0..1", "put c 2..3", "read b 4..5")
	for i := range other {
		other[i].Key = "other"
	}

	if f := checkLinearizable(append(h, other...), checkTimeout); f == nil || f.Key != "other" {
		t.Errorf("the checker reported %+v, want a violation on the key \"other\"", f)
	}
}

func TestLinearizabilityCheckFailsIfItTimesOut(t *testing.T) {
	t.Parallel()
	lines := []string{"read z 101..102"}
	for i := range 40 {
		lines = append(lines, fmt.Sprintf("put v%d 0..100", i))
	}

	f := checkLinearizable(parseHistory(t, lines...), 50*time.Millisecond)
	if f == nil || !strings.Contains(f.Description, "could not decide") {
		t.Errorf("the checker reported %+v, want it to say that it could not decide in time", f)
	}
}

func TestCheckerDetectsReadsThatAreTooStale(t *testing.T) {
	t.Parallel()
	const bound = 10
	for _, tt := range []struct {
		name  string
		valid bool
		ops   []string
	}{
		{"newest value", true, []string{"put a 0..1", "put b 2..3", "read b 100..101"}},
		{"old value within the bound", true, []string{"put a 0..1", "put b 2..3", "read a 4..5"}},
		{"old value at the bound", true, []string{"put a 0..1", "put b 2..3", "read a 13..14"}},
		{"old value beyond the bound", false, []string{"put a 0..1", "put b 2..3", "read a 14..15"}},
		{"slow read of an old value", true, []string{"put a 0..1", "put b 2..3", "read a 13..99"}},
		{"first of two concurrent writes", true, []string{"put a 0..5", "put b 4..9", "read a 100..101"}},
		{"second of two concurrent writes", true, []string{"put a 0..5", "put b 4..9", "read b 100..101"}},
		{"no value before the first write", true, []string{"read - 0..1", "put a 95..96", "read - 100..101"}},
		{"no value long after the first write", false, []string{"put a 0..1", "read - 100..101"}},
		{"no value after a delete", true, []string{"put a 0..1", "del 2..3", "read - 100..101"}},
		{"no value long after a later write", false, []string{"del 0..1", "put a 2..3", "read - 100..101"}},
		{"deleted value long after the delete", false, []string{"put a 0..1", "del 2..3", "read a 100..101"}},
		{"value that a CAS has replaced", false, []string{"put a 0..1", "cas a b 2..3", "read a 100..101"}},
		{"value that a failed CAS has not replaced", true, []string{"put a 0..1", "cas! x b 2..3", "read a 100..101"}},
		{"unknown write need not be executed", true, []string{"put a 0..1", "put b 2..", "read a 100..101"}},
		{"unknown write was read, but not acknowledged", true,
			[]string{"put a 0..1", "put b 2..", "read b 3..4", "read a 100..101"}},
		{"unknown write may be executed late", true, []string{"put a 0..", "put b 2..3", "read a 100..101"}},
		{"unknown write was read before a later write", false,
			[]string{"put a 0..", "read a 1..2", "put b 3..4", "read a 100..101"}},
		{"unknown delete may be executed late", true, []string{"del 0..", "put a 2..3", "read - 100..101"}},
		{"value was never written", false, []string{"put a 0..1", "read z 2..3"}},
		{"value of a failed CAS", false, []string{"put a 0..1", "cas! x b 2..3", "read b 4..5"}},
		{"read before the write", false, []string{"read a 0..1", "put a 2..3"}},
	} {
		f := checkStaleness(parseHistory(t, tt.ops...), bound)
		wantValid(t, tt.name, f, tt.valid)
	}
}

// Writes must still be linearizable when reads are allowed to be stale.
func TestStalenessCheckStillRequiresLinearizableWrites(t *testing.T) {
	t.Parallel()
	old := parseHistory(t, "put a 0..1", "put b 2..3", "read a 4..5")
	twice := parseHistory(t, "put a 0..1", "cas a b 2..3", "cas a c 4..5")

	for _, tt := range []struct {
		maxStaleness time.Duration
		h            history.History
		valid        bool
	}{
		{0, old, false}, {10, old, true}, {0, twice, false}, {10, twice, false},
	} {
		name := fmt.Sprintf("%v with max staleness %v", tt.h, tt.maxStaleness)
		wantValid(t, name, Registers(tt.h, tt.maxStaleness), tt.valid)
	}
}

func TestVisualizeRequiresValidOutputPath(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "picture.html")
	h := parseHistory(t, "put a 0..1", "put b 2..3", "cas a c 3..", "read a 4..5")

	if err := Visualize(h, "k", file, checkTimeout); err != nil {
		t.Fatal(err)
	}
	if err := Visualize(h, "k", filepath.Join(file, "no", "such", "directory"), checkTimeout); err == nil {
		t.Error("Visualize succeeded with a nonexistent directory, want an error")
	}
}
