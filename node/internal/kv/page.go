package kv

import (
	"encoding/binary"
	"slices"
	"sort"
	"strings"
)

// A page is a node in the tree. It is either a leaf or an inner page, which has one more child than
// it has records.
//
// Records are scattered in memory, and loading one costs more than the rest of a search. Searches
// therefore compare "heads", short excerpts of the keys that are stored contiguously in the page,
// and only load a record if its head matches.
//
// For example, suppose an inner page has the separators user/0000001 and user/0000065. Every key
// between them starts with "user/00000", so that child's prefixLen is 10. A key's head is the next
// 8 bytes, zero-padded and read as an integer.
type page struct {
	// generation is the tree's generation when the page was created. Any view taken since then may
	// share the page.
	generation uint64

	// In a leaf, records holds the data. In an inner page, it holds key-only separators: keys under
	// children[i] sort before records[i], and keys under children[i+1] sort at or after it.
	records  []record
	children []*page
	summary  totals // covers the whole subtree

	// prefixLen is the length of the prefix shared by every key that is stored or looked up in this
	// page.
	prefixLen int
	heads     [maxPageRecords + 1]uint64 // parallel to records
}

// A page holds up to maxPageRecords records and uses about 1.5 KiB. If it drops below
// minPageRecords, it is merged with a neighbour.
const (
	maxPageRecords = 63 // briefly exceeded by one just before a split
	minPageRecords = maxPageRecords / 4
)

// newPage returns a page containing copies of records and children. The caller must call
// updatePrefix.
func (t *tree) newPage(records []record, children []*page) *page {
	return t.copyPage(&page{records: records, children: children, summary: computeTotals(records, children)})
}

// copyPage returns a copy of p that can be modified until the next view is taken.
func (t *tree) copyPage(p *page) *page {
	c := *p
	c.generation = t.generation.Load()
	c.records = append(make([]record, 0, maxPageRecords+1), p.records...)
	c.children = nil
	if len(p.children) > 0 {
		c.children = append(make([]*page, 0, maxPageRecords+2), p.children...)
	}
	return &c
}

// writable returns p if it can be modified in place, or a copy otherwise.
func (t *tree) writable(p *page) *page {
	if p.generation == t.generation.Load() {
		return p
	}
	return t.copyPage(p)
}

func (p *page) isLeaf() bool { return len(p.children) == 0 }

// find returns the index of key in p, or the index at which it would be inserted. The key must
// either start with the page's prefix or be empty, in which case it sorts first.
func (p *page) find(key string) (i int, found bool) {
	h := head(key, p.prefixLen)
	low := p.countLess(h)
	if low == len(p.records) || p.heads[low] != h {
		return low, false
	}

	i, found = sort.Find(len(p.records)-low, func(i int) int {
		if p.heads[low+i] != h {
			return -1
		}
		return strings.Compare(key, p.records[low+i].key())
	})
	return low + i, found
}

// countLess returns the number of heads less than h. It checks every eighth head to find the right
// group of eight, and then scans that group. Both loops compile to branch-free code, which avoids
// mispredictions.
func (p *page) countLess(h uint64) (n int) {
	for i := 7; i < len(p.records); i += 8 {
		if p.heads[i] < h {
			n += 8
		}
	}

	for _, other := range p.heads[n:min(n+8, len(p.records))] {
		if other < h {
			n++
		}
	}
	return n
}

// childIndex returns the index of the child that covers key.
func (p *page) childIndex(key string) int {
	i, found := p.find(key)
	if found {
		i++
	}
	return i
}

// head returns the 8 bytes of key that follow the prefix. Keys with the same prefix sort in the
// same order as their heads, but ties must be broken by comparing the full keys.
func head(key string, prefixLen int) uint64 {
	var b [8]byte
	copy(b[:], key[min(prefixLen, len(key)):])
	return binary.BigEndian.Uint64(b[:])
}

// insert inserts r at index i.
func (p *page) insert(i int, r record) {
	copy(p.heads[i+1:], p.heads[i:len(p.records)])
	p.heads[i] = head(r.key(), p.prefixLen)
	p.records = slices.Insert(p.records, i, r)
}

// remove removes the record at index i.
func (p *page) remove(i int) {
	copy(p.heads[i:], p.heads[i+1:len(p.records)])
	p.records = slices.Delete(p.records, i, i+1)
}

// updatePrefix recomputes the prefix length and heads of child i.
func (p *page) updatePrefix(i int) {
	child := p.children[i]
	child.prefixLen = p.childPrefixLen(i)
	for k, r := range child.records {
		child.heads[k] = head(r.key(), child.prefixLen)
	}
}

// childPrefixLen returns the length of the prefix shared by all keys under child i, which is the
// common prefix of the separators on either side. The first and last children only have one
// separator, so they inherit p's prefix.
func (p *page) childPrefixLen(i int) int {
	if i == 0 || i == len(p.records) {
		return p.prefixLen
	}

	lower := p.records[i-1].key()
	upper := p.records[i].key()
	n := 0
	for n < min(len(lower), len(upper)) && lower[n] == upper[n] {
		n++
	}
	return n
}
