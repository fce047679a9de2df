package kv

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// checkInvariants verifies that every page in p's subtree has a valid size, and that its keys are
// sorted and lie between the parent's separators.
func (p *page) checkInvariants(t *testing.T, isRoot bool, from, to string) (depth, count int) {
	t.Helper()
	last := from
	for i, r := range p.records {
		k := r.key()
		if k < last || (i > 0 && k == last) {
			t.Fatalf("page [%q, %q) has key %q after %q, want ascending order", from, to, k, last)
		}
		if to != "" && k >= to {
			t.Fatalf("page [%q, %q) has out-of-range key %q", from, to, k)
		}
		last = k
	}

	if len(p.records) > maxPageRecords {
		t.Fatalf("page has %d records, want at most %d", len(p.records), maxPageRecords)
	}
	if cap(p.records) > maxPageRecords+1 {
		t.Fatalf("page has capacity for %d records, want at most %d", cap(p.records), maxPageRecords+1)
	}
	if slices.ContainsFunc(p.records[len(p.records):cap(p.records)], record.exists) {
		t.Fatal("page still references a removed record")
	}
	if slices.ContainsFunc(p.children[len(p.children):cap(p.children)], func(child *page) bool { return child != nil }) {
		t.Fatal("page still references a removed child")
	}

	commonLen := 0 // length of the prefix shared by all keys in [from, to)
	for to != "" && commonLen < min(len(from), len(to)) && from[commonLen] == to[commonLen] {
		commonLen++
	}
	if p.prefixLen > commonLen {
		t.Fatalf("page [%q, %q) assumes its keys share a %d-byte prefix, want at most %d bytes", from, to, p.prefixLen, commonLen)
	}
	for i, r := range p.records {
		if want := head(r.key(), p.prefixLen); p.heads[i] != want {
			t.Fatalf("key %q is abbreviated to %x after skipping its %d-byte prefix, want %x", r.key(), p.heads[i], p.prefixLen, want)
		}
	}

	if p.isLeaf() {
		if len(p.records) == 0 && !isRoot {
			t.Fatal("non-root leaf is empty")
		}
		return 1, len(p.records)
	}

	if len(p.children) != len(p.records)+1 {
		t.Fatalf("page with %d separators has %d children, want %d", len(p.records), len(p.children), len(p.records)+1)
	}
	if len(p.records) == 0 {
		t.Fatal("inner page has no separators")
	}
	if !isRoot && len(p.records) < minPageRecords {
		t.Fatalf("inner page has %d separators, want at least %d", len(p.records), minPageRecords)
	}

	for i, child := range p.children {
		low, high := from, to
		if i > 0 {
			low = p.records[i-1].key()
		}
		if i < len(p.records) {
			high = p.records[i].key()
		}
		d, n := child.checkInvariants(t, false, low, high)
		if i > 0 && d != depth {
			t.Fatalf("child %d has depth %d, want %d like its siblings", i, d, depth)
		}
		depth, count = d, count+n
	}
	return depth + 1, count
}

// checkContents verifies that v contains exactly the keys and values in want.
func (v version) checkContents(t *testing.T, want map[string]string) {
	t.Helper()
	if v.root != nil {
		if _, n := v.root.checkInvariants(t, true, "", ""); n != v.count {
			t.Fatalf("tree's key count = %d, but its pages hold %d keys", v.count, n)
		}
	}

	keys := slices.Sorted(maps.Keys(want))
	var got []string
	v.ascend("", func(r record) bool {
		if value := string(r.item().Value); value != want[r.key()] {
			t.Fatalf("iterating over the tree: value of %q = %q, want %q", r.key(), value, want[r.key()])
		}
		got = append(got, r.key())
		return true
	})
	if v.count != len(want) {
		t.Fatalf("tree's key count = %d, want %d", v.count, len(want))
	}
	if !slices.Equal(got, keys) {
		t.Fatalf("keys visited in ascending order (-want +got):\n%s", cmp.Diff(keys, got))
	}

	for i := 0; i < len(keys); i += 1 + len(keys)/20 {
		if it, ok := v.Get([]byte(keys[i])); !ok || string(it.Value) != want[keys[i]] {
			t.Fatalf("Get(%q) = %q, %v; want %q, true", keys[i], it.Value, ok, want[keys[i]])
		}

		successor := keys[i] + "\x00"
		if _, ok := v.Get([]byte(successor)); ok != (i+1 < len(keys) && keys[i+1] == successor) {
			t.Fatalf("Get(%q): found = %v, want %v", successor, ok, !ok)
		}

		rest := 0
		v.ascend(keys[i]+"\x00", func(r record) bool { rest++; return true })
		if rest != len(keys)-i-1 {
			t.Fatalf("iteration starting after position %d of %d visited %d keys, want %d", i, len(keys), rest, len(keys)-i-1)
		}
	}
}

// The tree must behave like a sorted map, and its views must never change.
func TestTreeBehavesLikeSortedMap(t *testing.T) {
	t.Parallel()
	type savedView struct {
		version
		want map[string]string
	}
	number := func(next func(r *rand.Rand, i int) int) func(*rand.Rand, int) string {
		return func(r *rand.Rand, i int) string { return fmt.Sprintf("%07d", next(r, i)) }
	}

	for name, next := range map[string]func(r *rand.Rand, i int) string{
		"random":       number(func(r *rand.Rand, _ int) int { return r.IntN(6000) }),
		"ascending":    number(func(_ *rand.Rand, i int) int { return i }),
		"descending":   number(func(_ *rand.Rand, i int) int { return 1e6 - i }),
		"interleaved":  number(func(_ *rand.Rand, i int) int { return i%5*1e5 + i }),
		"similar keys": func(r *rand.Rand, _ int) string { return similarKey(r) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := rand.New(rand.NewPCG(1, 2))
			tr, want, views := new(tree), map[string]string{}, []savedView(nil)

			for i := range 40_000 {
				growing := i/10_000%2 == 0 // alternate between growing and shrinking
				if key := next(r, i); growing || r.IntN(4) == 0 {
					value := fmt.Sprint(i)
					tr.set(newRecord([]byte(key), Item{Value: []byte(value), Rev: uint64(i + 1), Writes: 1}))
					want[key] = value
				}
				if n := len(want); !growing && n > 0 {
					key := pickKey(r, tr.version)
					tr.delete(key)
					delete(want, key)
				}
				if i%1999 == 0 {
					tr.checkContents(t, want)
					tr.checkSummaries(t, func() string { return next(r, r.IntN(i+1)) })
					views = append(views, savedView{tr.view(), maps.Clone(want)})
				}
			}

			for _, v := range views {
				v.checkContents(t, v.want)
			}

			for key := range want {
				tr.delete(key)
			}
			if !tr.root.isLeaf() {
				t.Error("root is not a leaf after deleting all keys")
			}
			if n := len(tr.root.records); n != 0 {
				t.Errorf("root has %d records after deleting all keys, want 0", n)
			}
			if tr.count != 0 {
				t.Errorf("tree's key count = %d after deleting all keys, want 0", tr.count)
			}
		})
	}
}

// similarKey returns a random key from a set whose members differ in only a few bytes or are
// prefixes of one another.
func similarKey(r *rand.Rand) string {
	b := make([]byte, 1+r.IntN(30))
	for i := range b {
		b[i] = 'k'
		if i == len(b)-1 || i%9 == 0 {
			b[i] = "\x00k\xff"[r.IntN(3)]
		}
	}
	return string(b)
}

// pickKey returns a random key from v.
func pickKey(r *rand.Rand, v version) string {
	p := v.root
	for !p.isLeaf() {
		p = p.children[r.IntN(len(p.children))]
	}
	return p.records[r.IntN(len(p.records))].key()
}

// Ascending inserts should leave pages full, and descending inserts at least half full.
func TestSequentialInsertsPackTreeLeavesTightly(t *testing.T) {
	t.Parallel()
	const n = 100 * maxPageRecords
	for _, c := range []struct {
		name      string
		number    func(i int) int
		maxLeaves int
	}{
		{"ascending", func(i int) int { return i }, n / maxPageRecords},
		{"descending", func(i int) int { return 2*n - i }, n/(maxPageRecords/2) + 1},
		{"descending after a full page", func(i int) int {
			if i < maxPageRecords {
				return i
			}
			return 2*n - i
		}, n/(maxPageRecords/2) + 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			tr := new(tree)
			for i := range n {
				tr.set(newRecord(fmt.Appendf(nil, "%07d", c.number(i)), Item{Rev: 1, Writes: 1}))
			}

			if leaves := tr.root.leaves(); leaves > c.maxLeaves {
				t.Errorf("%d keys use %d leaves, want at most %d", n, leaves, c.maxLeaves)
			}
		})
	}
}

func (p *page) leaves() (n int) {
	if p.isLeaf() {
		return 1
	}
	for _, child := range p.children {
		n += child.leaves()
	}
	return n
}

// Separators must be copies of keys, or they would keep deleted values in memory.
func TestInnerTreePagesDoNotKeepValuesInMemory(t *testing.T) {
	t.Parallel()
	tr := new(tree)
	value := make([]byte, 1000)
	for i := range 10_000 {
		tr.set(newRecord(fmt.Appendf(nil, "%05d", i*7919%10_000), Item{Value: value, Rev: 1, Writes: 1}))
	}

	for _, r := range tr.root.records {
		if n := len(r.packed()); n > 10 {
			t.Fatalf("separator key in an inner page is %d bytes long, want at most 10", n)
		}
	}
}

// checkSummaries compares Summarize with a brute-force scan on random ranges.
func (v version) checkSummaries(t *testing.T, randomKey func() string) {
	t.Helper()
	for i := range 12 {
		key := randomKey()
		r := Range{Key: key[:min(i%6, len(key))], IsPrefix: true}
		if i%4 > 0 {
			r.Start = randomKey()
		}
		if i%4 > 1 {
			r.Last = randomKey()
		}

		var want Summary
		for key, it := range (Items{version: v}).All(r.Key, r.Start) {
			if r.Last == "" || key <= r.Last {
				want.add(Summary{Count: 1, Rev: it.Rev})
			}
		}
		if got := v.Summarize(r); got != want {
			t.Fatalf("Summarize(%#v) = %+v, want %+v", r, got, want)
		}
	}
}
