package powerdisk

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
)

// A file is a regular file or a directory. It tracks both the state that is visible to programs and
// the state that is durable.
type file struct {
	inode uint64
	mode  uint32

	data, durableData []byte
	writes            []write // unsynced writes, oldest first

	names, durableNames map[string]*file
}

// A write stores data at offset. If data is nil, it resizes the file to offset instead.
type write struct {
	offset int
	data   []byte
}

// applyTo applies w to the file contents b and returns the result.
func (w write) applyTo(b []byte) []byte {
	end := w.offset + len(w.data)
	if end > len(b) {
		b = append(b, make([]byte, end-len(b))...)
	}
	if w.data == nil {
		return b[:end]
	}
	copy(b[w.offset:], w.data)
	return b
}

// sectors splits w at sector boundaries.
func (w write) sectors(sectorBytes int) []write {
	var out []write
	for {
		n := min(len(w.data), sectorBytes-w.offset%sectorBytes)
		out = append(out, write{w.offset, w.data[:n]})
		if n == len(w.data) {
			return out
		}
		w = write{w.offset + n, w.data[n:]}
	}
}

func (f *file) write(w write) {
	f.data = w.applyTo(f.data)
	f.writes = append(f.writes, w)
}

func (f *file) syncData() {
	for _, w := range f.writes {
		f.durableData = w.applyTo(f.durableData)
	}
	f.writes = nil
}

// dropWrites discards all unsynced writes but preserves the file's size.
func (f *file) dropWrites() {
	size := len(f.data)
	f.data = slices.Clone(f.durableData)
	f.writes = nil
	f.write(write{offset: size})
}

// A link is an update to a single directory entry.
type link struct {
	dir    *file
	name   string
	target *file // if nil, the entry is removed
}

func (l link) applyTo(names map[string]*file) {
	if l.target == nil {
		delete(names, l.name)
		return
	}
	names[l.name] = l.target
}

// A nameChange is a set of links that are applied atomically. A rename consists of two.
type nameChange struct {
	links   []link
	durable bool
}

// sharesNameWith reports whether c and other touch the same directory entry.
func (c *nameChange) sharesNameWith(other *nameChange) bool {
	return slices.ContainsFunc(c.links, func(a link) bool {
		return slices.ContainsFunc(other.links, func(b link) bool { return a.dir == b.dir && a.name == b.name })
	})
}

// tree holds the state shared by all files on a disk.
type tree struct {
	lastInode uint64
	pending   []*nameChange // not yet durable, oldest first
}

func (t *tree) newFile(mode uint32) *file {
	t.lastInode++
	return &file{inode: t.lastInode, mode: mode, names: map[string]*file{}, durableNames: map[string]*file{}}
}

func (t *tree) changeNames(links ...link) {
	for _, l := range links {
		l.applyTo(l.dir.names)
	}
	t.pending = append(t.pending, &nameChange{links: links})
}

// syncNames makes the selected pending changes durable, along with any earlier changes to the same
// entries.
func (t *tree) syncNames(selected func(*nameChange) bool) {
	for i, c := range slices.Backward(t.pending) {
		needed := slices.ContainsFunc(t.pending[i+1:], func(later *nameChange) bool {
			return later.durable && later.sharesNameWith(c)
		})
		c.durable = needed || selected(c)
	}

	for _, c := range t.pending {
		if !c.durable {
			continue
		}
		for _, l := range c.links {
			l.applyTo(l.dir.durableNames)
		}
	}
	t.pending = slices.DeleteFunc(t.pending, func(c *nameChange) bool { return c.durable })
}

// sync implements fsync for a file or directory.
func (t *tree) sync(f *file) {
	f.syncData()
	t.syncNames(func(c *nameChange) bool {
		return slices.ContainsFunc(c.links, func(l link) bool { return l.dir == f })
	})
}

// syncAll syncs f recursively.
func (t *tree) syncAll(f *file) {
	t.sync(f)
	for _, child := range f.names {
		t.syncAll(child)
	}
}

// afterCut returns a copy of the tree under root that contains only what survives a power cut.
func (t *tree) afterCut(root *file, loss Loss) *file {
	rng := rand.New(rand.NewPCG(loss.Seed, 0))
	survives := func() bool { return rng.Float64() < loss.Keep }
	t.syncNames(func(*nameChange) bool { return survives() })
	t.pending = nil
	return t.survivingCopy(root, cmp.Or(loss.SectorBytes, 512), survives)
}

func (t *tree) survivingCopy(f *file, sectorBytes int, survives func() bool) *file {
	next := t.newFile(f.mode)
	next.data = slices.Clone(f.durableData)
	for _, w := range f.writes {
		for _, sector := range w.sectors(sectorBytes) {
			if survives() {
				next.data = sector.applyTo(next.data)
			}
		}
	}
	next.durableData = slices.Clone(next.data)

	for _, name := range slices.Sorted(maps.Keys(f.durableNames)) {
		next.names[name] = t.survivingCopy(f.durableNames[name], sectorBytes, survives)
	}
	next.durableNames = maps.Clone(next.names)
	return next
}
