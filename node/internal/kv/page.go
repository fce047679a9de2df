package kv

import (
	"encoding/binary"
	"slices"
	"sort"
	"strings"
)

// page is a node of a tree: a leaf, or an inner page, which has one child more than records.
//
// Searches compare the heads of the keys, which are next to each other in the page. They fetch a
// record only if its head equals that of the searched key: records are anywhere in memory, and
// fetching one takes longer than the rest of the search.
//
// Example: an inner page has the separators user/0000001 and user/0000065. All keys between them
// begin with "user/00000", so prefixLen is 10 in the child for these keys. A head is the next 8
// bytes as a number, padded with zeros if the key is shorter.
type page struct {
	views uint64 // value of tree.views when the page was made: a later view may refer to the page
	// records are the records of a leaf. In an inner page they are the separators of the children,
	// and have only a key: the keys below children[i] are less than that of records[i], and the
	// keys below children[i+1] are not.
	records  []record
	children []*page
	summary  Summary // of all keys in or below the page
	// All keys in a page, and all keys that are searched there, begin with the same prefixLen bytes.
	prefixLen int
	heads     [pageLen + 1]uint64 // of the records
}

// A page has at most pageLen records, and takes about 1.5 KiB. A page with fewer than minLen is
// merged with a neighbour.
const (
	pageLen = 63 // before a page is split, it has one more
	minLen  = pageLen / 4
)

// newPage returns a page with copies of records and children. The caller must call updatePrefix.
func (t *tree) newPage(records []record, children []*page) *page {
	return t.copyPage(&page{records: records, children: children, summary: summaryOf(records, children)})
}

// copyPage returns a copy that may be changed until the next view is taken.
func (t *tree) copyPage(p *page) *page {
	c := *p
	c.views = t.views.Load()
	c.records = append(make([]record, 0, pageLen+1), p.records...)
	c.children = nil
	if len(p.children) > 0 {
		c.children = append(make([]*page, 0, pageLen+2), p.children...)
	}
	return &c
}

// writable returns p if it may be changed in place, and otherwise a copy of p.
func (t *tree) writable(p *page) *page {
	if p.views == t.views.Load() {
		return p
	}
	return t.copyPage(p)
}

func (p *page) isLeaf() bool { return len(p.children) == 0 }

// find returns the position of a key in a page, or the position at which it would be inserted. The
// key must begin with the prefix of the page, or be "", which is less than all others.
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

// countLess returns how many heads are less than h. It first looks at every eighth head, and then at
// the eight heads in question. These loops compile to branch-free code, which avoids mispredictions.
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

// childIndex returns the position of the child that a key belongs to.
func (p *page) childIndex(key string) int {
	i, found := p.find(key)
	if found {
		i++
	}
	return i
}

// head returns the 8 bytes of a key after the first prefixLen. Of two keys with the same prefix,
// the one with the smaller head is less. If the heads are equal, the order of the keys is unknown.
func head(key string, prefixLen int) uint64 {
	var b [8]byte
	copy(b[:], key[min(prefixLen, len(key)):])
	return binary.BigEndian.Uint64(b[:])
}

// insert inserts a record at position i.
func (p *page) insert(i int, r record) {
	copy(p.heads[i+1:], p.heads[i:len(p.records)])
	p.heads[i] = head(r.key(), p.prefixLen)
	p.records = slices.Insert(p.records, i, r)
}

// remove removes the record at position i.
func (p *page) remove(i int) {
	copy(p.heads[i:], p.heads[i+1:len(p.records)])
	p.records = slices.Delete(p.records, i, i+1)
}

// updatePrefix sets the length of the common prefix in child i, and with it all heads of that child.
func (p *page) updatePrefix(i int) {
	child := p.children[i]
	child.prefixLen = p.childPrefixLen(i)
	for k, r := range child.records {
		child.heads[k] = head(r.key(), child.prefixLen)
	}
}

// childPrefixLen returns the length of the prefix that all keys below child i have in common. It is
// the common prefix of the separators on both sides. The first and the last child have a separator
// on one side only, and use the prefix of this page.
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
