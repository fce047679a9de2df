package kv

import (
	"slices"
	"sync/atomic"
	"unsafe"
)

// tree is a B+ tree that has records in the byte order of their keys. It is copied on write: taking a
// view takes constant time, and afterwards the tree copies each page, a few KiB, before it changes the
// page for the first time. So a view can be read for a long time without delaying writes.
//
// Several goroutines may take views concurrently, but not while the tree is changed.
type tree struct {
	version
	views atomic.Uint64 // number of views that were taken
}

// version is the content of a tree at one moment.
type version struct {
	root  *page // nil if there was never a key
	count int   // number of keys
	bytes int64 // sum of dataBytes of all records
}

// view returns the current content of the tree.
func (t *tree) view() version {
	t.views.Add(1)
	return t.version
}

// Get returns the item of a key. The caller must not change the value.
func (v version) Get(key []byte) (Item, bool) {
	if v.root == nil {
		return Item{}, false
	}
	p := v.root
	for !p.isLeaf() {
		p = p.children[p.childIndex(stringOf(key))]
	}
	if i, found := p.find(stringOf(key)); found {
		return p.records[i].item(), true
	}
	return Item{}, false
}

// stringOf returns a key as a string that uses the same memory.
func stringOf(key []byte) string { return unsafe.String(unsafe.SliceData(key), len(key)) }

// ascend calls visit for the records whose key is not less than from, in order, until visit returns
// false.
func (v version) ascend(from string, visit func(record) bool) {
	if v.root != nil {
		v.root.ascend(from, visit)
	}
}

func (p *page) ascend(from string, visit func(record) bool) (more bool) {
	if p.isLeaf() {
		i, _ := p.find(from)
		for _, r := range p.records[i:] {
			if !visit(r) {
				return false
			}
		}
		return true
	}
	for _, child := range p.children[p.childIndex(from):] {
		if !child.ascend(from, visit) {
			return false
		}
		from = "" // later children have only greater keys, and from may lack their prefix
	}
	return true
}

// descend calls visit for the records below p whose keys are less than end, the greatest first, until
// visit returns false. If end is empty, there is no upper bound.
func (p *page) descend(end string, visit func(record) bool) (more bool) {
	count := len(p.records)
	if end != "" {
		count, _ = p.find(end)
	}
	if p.isLeaf() {
		for _, r := range slices.Backward(p.records[:count]) {
			if !visit(r) {
				return false
			}
		}
		return true
	}
	for _, child := range slices.Backward(p.children[:count+1]) {
		if !child.descend(end, visit) {
			return false
		}
		end = "" // earlier children have only smaller keys, and end may lack their prefix
	}
	return true
}

// set adds a record, or replaces the one with the same key, whose revision must not be higher.
func (t *tree) set(r record) {
	if t.root == nil {
		t.root = t.newPage(nil, nil)
	}
	t.root = t.writable(t.root)
	t.setBelow(t.root, r)
	if len(t.root.records) > pageLen {
		t.root = t.newPage(nil, []*page{t.root})
		t.split(t.root, 0)
	}
}

// setBelow sets a record in p or below it. p must be writable, and may have one record too many
// afterwards.
func (t *tree) setBelow(p *page, r record) {
	before := t.count
	if p.isLeaf() {
		t.setInLeaf(p, r)
	} else {
		i := p.childIndex(r.key())
		p.children[i] = t.writable(p.children[i])
		t.setBelow(p.children[i], r)
		if len(p.children[i].records) > pageLen {
			t.split(p, i)
		}
	}
	p.summary.add(Summary{Count: uint64(t.count - before), Rev: r.item().Rev})
}

func (t *tree) setInLeaf(p *page, r record) {
	i, found := p.find(r.key())
	t.bytes += r.dataBytes()
	if found {
		t.bytes -= p.records[i].dataBytes()
		p.records[i] = r
		return
	}
	p.insert(i, r)
	t.count++
}

// split replaces child i of p, which has too many records, by two pages with half of them each. The
// last leaf keeps as many records as fit, so keys that arrive in order fill each page.
func (t *tree) split(p *page, i int) {
	old := p.children[i]
	half := len(old.records) / 2
	if old.isLeaf() && i == len(p.children)-1 {
		half = pageLen
	}
	separator := old.records[half]
	rest := old.records[half:]
	var left, right []*page
	if old.isLeaf() {
		separator = keyRecord([]byte(separator.key())) // a copy does not keep the value in memory
	} else {
		rest = rest[1:] // the separator moves up into p
		left = old.children[:half+1]
		right = old.children[half+1:]
	}
	p.insert(i, separator)
	p.children = slices.Insert(p.children, i+1, t.newPage(rest, right))
	p.children[i] = t.newPage(old.records[:half], left)
	p.updatePrefix(i)
	p.updatePrefix(i + 1)
}

// delete removes the record of a key, if there is one.
func (t *tree) delete(key []byte) {
	old, found := t.Get(key)
	if !found {
		return
	}
	t.root = t.writable(t.root)
	t.deleteBelow(t.root, stringOf(key), old.Rev)
	t.count--
	if len(t.root.children) == 1 {
		t.root = t.root.children[0]
	}
}

// deleteBelow removes the record of an existing key from p or a page below it. p must be writable.
func (t *tree) deleteBelow(p *page, key string, rev uint64) {
	if p.isLeaf() {
		i, _ := p.find(key)
		t.bytes -= p.records[i].dataBytes()
		p.remove(i)
	} else {
		i := p.childIndex(key)
		p.children[i] = t.writable(p.children[i])
		t.deleteBelow(p.children[i], key, rev)
		if len(p.children[i].records) < minLen {
			t.merge(p, min(i, len(p.children)-2))
		}
	}
	p.summary.Count--
	wasNewest := rev != 0 && rev == p.summary.Rev
	if wasNewest {
		p.summary = summaryOf(p.records, p.children)
	}
}

// merge merges the children i and i+1 of p. If there are too many records for one page, it makes two.
func (t *tree) merge(p *page, i int) {
	left := p.children[i]
	right := p.children[i+1]
	records := slices.Clone(left.records)
	if !left.isLeaf() {
		records = append(records, p.records[i]) // the separator moves down
	}
	records = append(records, right.records...)
	children := slices.Concat(left.children, right.children)
	p.remove(i)
	p.children = slices.Delete(p.children, i, i+1)
	if len(records) > pageLen {
		p.children[i] = &page{records: records, children: children}
		t.split(p, i)
		return
	}
	p.children[i] = t.newPage(records, children)
	p.updatePrefix(i)
}
