package raftlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"slices"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"golang.org/x/sys/unix"
)

// The parts of bbolt's file format 2 that checkBolt reads (go.etcd.io/bbolt/internal/common).
//
// A page begins with a header: id, flags, number of elements, and number of overflow pages that
// continue the page. The headers of the elements follow, and then their keys and values without
// gaps. Pages 0 and 1 are meta pages; the one with the higher transaction id is valid.
const (
	boltHeaderBytes = 16 // of a page, of an element, and of a bucket inside a value
	boltMetaSummed  = 56 // the bytes of a meta page that its checksum covers
	boltMagic       = 0xED0CDAED
	boltVersion     = 2
	boltBranch      = 0x01 // page flags
	boltLeaf        = 0x02
	boltFreelist    = 0x10
	boltBucket      = 0x01       // flag of a leaf element whose value is a bucket
	boltNoFreelist  = ^uint64(0) // page id of the free list if the file has none
)

// boltMeta is the contents of a meta page. Root and Freelist are page ids.
type boltMeta struct {
	Magic, Version, PageBytes, Flags                       uint32
	Root, Sequence, Freelist, Pages, Transaction, Checksum uint64
}

// boltPages verifies the pages of a bbolt file, and records which of them are in use.
type boltPages struct {
	file      []byte // contents of the file; nil after the check
	pageBytes uint64
	used      []bool // by page id
	usedBytes uint64 // total length of the used pages
}

// checkBolt verifies a bbolt file before bbolt opens it: every page in use must be well formed and
// referenced once, and the file must have the given buckets. If isNew, the file may also be empty
// or have no buckets, because the node may have been killed while it created the file.
//
// bbolt trusts its pages. A damaged one can make bbolt hide entries, or crash the program with a
// fault on one of bbolt's own goroutines. If a meta page is damaged, bbolt silently uses the other
// one, which lacks the last transaction and thus the last entry. A crash cannot damage a meta page,
// since the bytes that matter are in one sector.
func checkBolt(path string, isNew bool, buckets ...string) (*boltPages, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	p := new(boltPages)
	if info.Size() == 0 {
		if isNew {
			return p, nil
		}
		return nil, errors.New("the file is empty")
	}
	p.file, err = unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	// Lengths and positions outside the file or the page cause a panic.
	err = datadir.RecoverPanic(func() error {
		found, err := p.check()
		isUnfinished := isNew && len(found) == 0
		if err == nil && !isUnfinished && !slices.Equal(found, buckets) {
			err = fmt.Errorf("the file contains buckets %q, expected %q", found, buckets)
		}
		return err
	})
	err = errors.Join(err, unix.Munmap(p.file))
	p.file = nil
	return p, err
}

// check verifies all pages in use, and returns the names of the buckets.
func (p *boltPages) check() (buckets []string, err error) {
	first, err := p.meta(0)
	if err != nil {
		return nil, err
	}
	p.pageBytes = uint64(first.PageBytes)
	meta, err := p.meta(p.pageBytes)
	if err != nil {
		return nil, err
	}
	if first.Transaction > meta.Transaction {
		meta = first
	}
	if size := uint64(len(p.file)); meta.Pages > size/p.pageBytes {
		return nil, fmt.Errorf("the file is truncated: it is %d bytes, expected %d", size, meta.Pages*p.pageBytes)
	}
	p.used = make([]bool, meta.Pages)
	// openBolt turns the free list off. A file can only have the empty list that it was created with.
	if meta.Freelist != boltNoFreelist {
		list, err := p.page(meta.Freelist)
		if err != nil || list.flags != boltFreelist || list.count != 0 {
			return nil, errors.Join(errors.New("unexpected freelist"), err)
		}
	}
	root, err := p.page(meta.Root)
	if err != nil {
		return nil, err
	}
	elements, err := p.elements(root)
	if err != nil {
		return nil, err
	}
	for _, e := range elements {
		if err := p.bucket(e); err != nil {
			return nil, err
		}
		buckets = append(buckets, string(e.key))
	}
	return buckets, nil
}

// bucket verifies an element of the root page, which must be a bucket.
func (p *boltPages) bucket(e boltElement) error {
	if e.flags != boltBucket {
		return errors.New("non-bucket key in the root bucket")
	}
	if id := binary.LittleEndian.Uint64(e.value); id != 0 {
		return p.tree(id, nil, nil)
	}
	inline := newBoltPage(e.value[boltHeaderBytes:]) // a small bucket has its only page in the value
	if inline.flags != boltLeaf {
		return errors.New("invalid inline bucket")
	}
	return p.subtree(inline, nil, nil)
}

// meta returns the meta page at an offset.
func (p *boltPages) meta(offset uint64) (m boltMeta, err error) {
	b := p.file[offset+boltHeaderBytes:]
	_, err = binary.Decode(b, binary.LittleEndian, &m)
	sum := fnv.New64a()
	sum.Write(b[:boltMetaSummed])
	if err == nil && (m.Magic != boltMagic || m.Version != boltVersion || m.Checksum != sum.Sum64()) {
		err = fmt.Errorf("meta page at byte %d: %w", offset, errChecksum)
	}
	return m, err
}

// boltPage is a page with its overflow pages.
type boltPage struct {
	b            []byte
	flags, count uint16
}

func newBoltPage(b []byte) boltPage {
	return boltPage{slices.Clip(b), binary.LittleEndian.Uint16(b[8:]), binary.LittleEndian.Uint16(b[10:])}
}

// page returns the page id, and marks it as used.
func (p *boltPages) page(id uint64) (boltPage, error) {
	if id < 2 || id >= uint64(len(p.used)) {
		return boltPage{}, fmt.Errorf("invalid reference to page %d of %d", id, len(p.used))
	}
	b := p.file[id*p.pageBytes:]
	count := uint64(binary.LittleEndian.Uint32(b[12:])) + 1
	used := p.used[id:][:count]
	if binary.LittleEndian.Uint64(b) != id || slices.Contains(used, true) {
		return boltPage{}, fmt.Errorf("page %d has an invalid header, or is referenced twice", id)
	}
	for i := range used {
		used[i] = true
	}
	p.usedBytes += count * p.pageBytes
	return newBoltPage(b[:count*p.pageBytes]), nil
}

// tree verifies the tree that begins at page id. All keys must be at least low, and less than high
// unless high is nil.
func (p *boltPages) tree(id uint64, low, high []byte) error {
	page, err := p.page(id)
	if err != nil {
		return err
	}
	return p.subtree(page, low, high)
}

// subtree verifies a page, and the trees that begin at the pages that it refers to.
func (p *boltPages) subtree(page boltPage, low, high []byte) error {
	elements, err := p.elements(page)
	if err != nil {
		return err
	}
	for i, e := range elements {
		next := high
		if i+1 < len(elements) {
			next = elements[i+1].key
		}
		switch {
		case bytes.Compare(e.key, low) < 0 || (next != nil && bytes.Compare(e.key, next) >= 0):
			err = errors.New("a key is out of order")
		case e.flags != 0:
			err = errors.New("unexpected nested bucket") // raft-boltdb creates none
		case page.flags == boltBranch:
			err = p.tree(e.child, e.key, next)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// boltElement is an element of a leaf, which has a value, or of a branch, which has a child.
type boltElement struct {
	flags      uint32
	key, value []byte
	child      uint64 // id of the page whose first key is key
}

// elements decodes a branch or a leaf. bbolt writes keys and values in the order of the elements
// and without gaps, so a damaged count or length is detected.
func (p *boltPages) elements(page boltPage) ([]boltElement, error) {
	isBranch := page.flags == boltBranch && page.count > 0
	if !isBranch && page.flags != boltLeaf {
		return nil, errors.New("neither a valid branch nor a valid leaf")
	}
	le := binary.LittleEndian
	elements := make([]boltElement, page.count)
	end := boltHeaderBytes * (1 + int(page.count))
	for i := range elements {
		start := boltHeaderBytes * (1 + i)
		header := page.b[start:]
		var position, keyBytes, valueBytes uint32 // position counts from start
		e := &elements[i]
		if isBranch {
			position = le.Uint32(header)
			keyBytes = le.Uint32(header[4:])
			e.child = le.Uint64(header[8:])
		} else {
			e.flags = le.Uint32(header)
			position = le.Uint32(header[4:])
			keyBytes = le.Uint32(header[8:])
			valueBytes = le.Uint32(header[12:])
		}
		if start+int(position) != end || keyBytes == 0 {
			return nil, fmt.Errorf("element %d has an invalid position or length", i)
		}
		e.key = page.b[end:][:keyBytes]
		e.value = page.b[end+int(keyBytes):][:valueBytes]
		end += int(keyBytes) + int(valueBytes)
	}
	if len(page.b)-end >= int(p.pageBytes) {
		return nil, errors.New("too many overflow pages")
	}
	return elements, nil
}
