package kv

import (
	"bytes"
	"strings"
	"unsafe"
)

const (
	// repackStepBytes is roughly how much one call to Repack copies.
	repackStepBytes = 256 << 10
	// maxSmallObjectBytes is the size above which Go gives an object a span of its own.
	maxSmallObjectBytes = 32 << 10
)

// A RepackCursor records the progress of a pass over all records. The zero value starts a new pass.
type RepackCursor struct {
	tree int    // number of trees that are finished
	key  string // lower bound of the next leaf
}

// Repack copies the next few records to new allocations, and reports whether the pass is complete.
// It doesn't change the state, and entries may be applied between calls.
//
// Go never moves an object, and uses each span of memory for objects of one size. When the size of
// the values shifts, a few surviving records therefore pin many spans that nothing else can use.
// The copies fill some of those spans, and leave the others empty.
func (m *Machine) Repack(c *RepackCursor) (done bool) {
	trees := [...]*tree{&m.keys.items, &m.keys.deadlines}
	for total := 0; c.tree < len(trees) && total < repackStepBytes; {
		next, copied := trees[c.tree].repackLeaf(c.key)
		total += copied
		c.key = strings.Clone(next)
		if next == "" {
			c.tree++
		}
	}
	return c.tree == len(trees)
}

// repackLeaf replaces the leaf that covers key with a copy, along with its records and the separator
// in front of it. next is the lower bound of the following leaf, or empty if there is none.
func (t *tree) repackLeaf(key string) (next string, copied int) {
	if t.root == nil {
		return "", 0
	}

	link := &t.root
	for !(*link).isLeaf() {
		p := t.writable(*link)
		*link = p
		i := p.childIndex(key)
		if i > 0 && p.records[i-1].key() == key {
			copied += p.records[i-1].repack()
		}
		if i < len(p.records) {
			next = p.records[i].key()
		}
		link = &p.children[i]
	}

	leaf := t.copyPage(*link)
	*link = leaf
	for i := range leaf.records {
		copied += keyOverhead + leaf.records[i].repack()
	}
	return next, copied
}

// repack moves r to a new allocation unless it is large, and returns the number of bytes copied.
func (r *record) repack() int {
	size := recordLengthBytes + len(r.packed())
	if size > maxSmallObjectBytes {
		return 0
	}
	r.data = &bytes.Clone(unsafe.Slice(r.data, size))[0]
	return size
}
