package kv

import (
	"slices"
	"sync/atomic"
	"unsafe"
)

// A tree is a copy-on-write B+ tree of records, sorted by key in byte order. Taking a view is O(1),
// after which each page (a few KiB) is copied the first time it is modified. A view can therefore
// be held for a long time without delaying writes.
//
// Multiple goroutines may take views concurrently, but not while the tree is being modified.
type tree struct {
	version
	generation atomic.Uint64 // incremented each time a view is taken
}

// A version holds the contents of a tree at a point in time.
type version struct {
	root  *page // nil until the first key is inserted
	count int   // number of keys
	bytes int64 // total dataBytes of all records
}

// view returns an immutable view of the tree's current contents.
func (t *tree) view() version {
	t.generation.Add(1)
	return t.version
}

// Get looks up key. The caller must not modify the returned value.
func (v version) Get(key []byte) (Item, bool) {
	r := v.lookup(unsafeString(key))
	if !r.exists() {
		return Item{}, false
	}
	return r.item(), true
}

// lookup returns the record for key, or the zero record if there is none.
func (v version) lookup(key string) record {
	if v.root == nil {
		return record{}
	}

	p := v.root
	for !p.isLeaf() {
		p = p.children[p.childIndex(key)]
	}
	if i, found := p.find(key); found {
		return p.records[i]
	}
	return record{}
}

// unsafeString converts key to a string without copying it.
func unsafeString(key []byte) string { return unsafe.String(unsafe.SliceData(key), len(key)) }

// ascend calls visit for each record with a key >= from, in order, until visit returns false.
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
		// The remaining children only hold larger keys, and the bound might not share their prefix.
		from = ""
	}
	return true
}

// descend calls visit for each record in p's subtree with a key < end, in descending order, until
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
		// The remaining children only hold smaller keys, and the bound might not share their
		// prefix.
		end = ""
	}
	return true
}

// set inserts r, replacing any record with the same key. The key's revision must not decrease.
func (t *tree) set(r record) {
	if t.root == nil {
		t.root = t.newPage(nil, nil)
	}

	t.root = t.writable(t.root)
	t.setInSubtree(t.root, r)
	if len(t.root.records) > maxPageRecords {
		t.root = t.newPage(nil, []*page{t.root})
		t.split(t.root, 0)
	}
}

// setInSubtree inserts r into the subtree rooted at p, which must be writable. It may leave p with
// one record too many.
func (t *tree) setInSubtree(p *page, r record) {
	before := t.version
	if p.isLeaf() {
		t.setInLeaf(p, r)
	} else {
		i := p.childIndex(r.key())
		p.children[i] = t.writable(p.children[i])
		t.setInSubtree(p.children[i], r)
		if len(p.children[i].records) > maxPageRecords {
			t.split(p, i)
		}
	}

	p.summary.add(Summary{Count: uint64(t.count - before.count), Rev: r.item().Rev})
	p.summary.bytes += t.bytes - before.bytes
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

// split splits p's overfull child i in half. If the child is p's last leaf, the left page is filled
// completely instead, so that sequential inserts produce full pages.
func (t *tree) split(p *page, i int) {
	old := p.children[i]
	half := len(old.records) / 2
	if old.isLeaf() && i == len(p.children)-1 {
		half = maxPageRecords
	}

	separator := old.records[half]
	rest := old.records[half:]
	var left, right []*page
	if old.isLeaf() {
		separator = keyRecord([]byte(separator.key())) // copy the key to avoid pinning the value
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

// delete removes key and returns its record, or the zero record if there is none.
func (t *tree) delete(key string) record {
	old := t.lookup(key)
	if !old.exists() {
		return old
	}

	removed := old.totals()
	t.root = t.writable(t.root)
	t.deleteFromSubtree(t.root, key, removed)
	t.bytes -= removed.bytes
	t.count--
	if len(t.root.children) == 1 {
		t.root = t.root.children[0]
	}
	return old
}

// deleteFromSubtree removes an existing key from the subtree rooted at p, which must be writable.
func (t *tree) deleteFromSubtree(p *page, key string, removed totals) {
	if p.isLeaf() {
		i, _ := p.find(key)
		p.remove(i)
	} else {
		i := p.childIndex(key)
		p.children[i] = t.writable(p.children[i])
		t.deleteFromSubtree(p.children[i], key, removed)
		if len(p.children[i].records) < minPageRecords {
			t.merge(p, min(i, len(p.children)-2))
		}
	}

	p.summary.Count--
	p.summary.bytes -= removed.bytes
	wasNewest := removed.Rev != 0 && removed.Rev == p.summary.Rev
	if wasNewest {
		p.summary = computeTotals(p.records, p.children)
	}
}

// merge combines children i and i+1 of p. If the result is too large for one page, it is split
// again.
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
	if len(records) > maxPageRecords {
		p.children[i] = &page{records: records, children: children}
		t.split(p, i)
		return
	}
	p.children[i] = t.newPage(records, children)
	p.updatePrefix(i)
}
