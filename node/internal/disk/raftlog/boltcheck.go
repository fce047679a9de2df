package raftlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"path/filepath"
	"slices"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"golang.org/x/sys/unix"
)

// Constants from version 2 of bbolt's file format; see go.etcd.io/bbolt/internal/common.
//
// Each page starts with a header containing its ID, flags, element count and overflow page count.
// This is followed by the element headers and then the tightly packed keys and values. Pages 0 and
// 1 are meta pages, and the one with the higher transaction ID is current.
const (
	boltHeaderBytes        = 16 // size of a page, element or bucket header
	boltMetaChecksumOffset = 56 // number of meta page bytes covered by the checksum
	boltMagic              = 0xED0CDAED
	boltVersion            = 2
	boltBranch             = 0x01 // page flags
	boltLeaf               = 0x02
	boltFreelist           = 0x10
	boltBucket             = 0x01       // leaf element flag: the value is a bucket
	boltNoFreelist         = ^uint64(0) // freelist page ID in a file without a freelist
	boltLongFreelist       = 0xFFFF     // element count of a freelist that starts with its real count
)

// boltMeta is a decoded meta page. Root and Freelist are page IDs.
type boltMeta struct {
	Magic, Version, PageBytes, Flags                       uint32
	Root, Sequence, Freelist, Pages, Transaction, Checksum uint64
}

// boltPages verifies the pages of a bbolt file and tracks which ones are in use.
type boltPages struct {
	file      []byte // memory-mapped file; nil once the check is done
	pageBytes uint64
	used      []bool // indexed by page ID
	usedBytes uint64 // total size of the pages in use
}

// checkBolt verifies a file before it is handed to bbolt. Every page in use must be well formed and
// referenced exactly once, and the file must contain the given buckets. If isNew is set, the file
// may also be empty or have no buckets, since the node could have been killed while creating it. If
// the file fails these checks, the error wraps datadir.ErrDamaged.
//
// bbolt does not validate its pages, so a damaged page can hide entries or crash the process with a
// fault on one of bbolt's goroutines. If a meta page is damaged, bbolt silently falls back to the
// other one and loses the last transaction, including the last entry. A crash alone cannot damage a
// meta page, because all the relevant bytes are in one sector.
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
		return nil, datadir.Damaged(filepath.Dir(path), path, errors.New("the file is empty"))
	}

	p.file, err = unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}

	// Out-of-range lengths and offsets show up as panics.
	err = datadir.RecoverPanic(func() error {
		found, err := p.check()
		if err != nil {
			return err
		}
		unfinished := isNew && len(found) == 0
		if !unfinished && !slices.Equal(found, buckets) {
			return fmt.Errorf("the file contains buckets %q, expected %q", found, buckets)
		}
		return nil
	})
	if err != nil {
		err = datadir.Damaged(filepath.Dir(path), path, err)
	}

	err = errors.Join(err, unix.Munmap(p.file))
	p.file = nil
	return p, err
}

// check verifies every page in use and returns the bucket names.
func (p *boltPages) check() (buckets []string, err error) {
	first, err := p.readMeta(0)
	if err != nil {
		return nil, err
	}
	p.pageBytes = uint64(first.PageBytes)
	meta, err := p.readMeta(p.pageBytes)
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

	root, err := p.readPage(meta.Root)
	if err != nil {
		return nil, err
	}
	elements, err := p.elements(root)
	if err != nil {
		return nil, err
	}
	for _, e := range elements {
		if err := p.checkBucket(e); err != nil {
			return nil, err
		}
		buckets = append(buckets, string(e.key))
	}
	return buckets, p.checkFreelist(meta.Freelist)
}

// checkFreelist verifies that the stored freelist, if any, only lists unused pages. We never store
// one, but a new file has one, and so does a file that was last written by the bbolt command.
func (p *boltPages) checkFreelist(id uint64) error {
	if id == boltNoFreelist {
		return nil
	}
	list, err := p.readPage(id)
	if err != nil {
		return err
	}
	if list.flags != boltFreelist {
		return fmt.Errorf("page %d is not a freelist", id)
	}

	ids := list.b[boltHeaderBytes:]
	count := uint64(list.count)
	if count == boltLongFreelist {
		count = binary.LittleEndian.Uint64(ids)
		ids = ids[8:]
	}

	previous := uint64(1) // the list is sorted, and excludes the meta pages
	for i := range count {
		free := binary.LittleEndian.Uint64(ids[8*i:])
		if free <= previous || p.used[free] {
			return fmt.Errorf("the freelist wrongly includes page %d", free)
		}
		previous = free
	}
	return nil
}

// checkBucket verifies an element of the root page, which must be a bucket.
func (p *boltPages) checkBucket(e boltElement) error {
	if e.flags != boltBucket {
		return errors.New("non-bucket key in the root bucket")
	}
	if id := binary.LittleEndian.Uint64(e.value); id != 0 {
		return p.checkTree(id, nil, nil)
	}

	inline := newBoltPage(e.value[boltHeaderBytes:]) // small buckets are stored inline in the value
	if inline.flags != boltLeaf {
		return errors.New("invalid inline bucket")
	}
	return p.checkPage(inline, nil, nil)
}

// readMeta decodes and verifies the meta page at offset.
func (p *boltPages) readMeta(offset uint64) (m boltMeta, err error) {
	b := p.file[offset+boltHeaderBytes:]
	if _, err := binary.Decode(b, binary.LittleEndian, &m); err != nil {
		return m, err
	}

	sum := fnv.New64a()
	sum.Write(b[:boltMetaChecksumOffset])
	if m.Magic != boltMagic || m.Version != boltVersion || m.Checksum != sum.Sum64() {
		return m, fmt.Errorf("meta page at byte %d: %w", offset, errChecksum)
	}
	return m, nil
}

// A boltPage is a page together with its overflow pages.
type boltPage struct {
	b            []byte
	flags, count uint16
}

func newBoltPage(b []byte) boltPage {
	return boltPage{slices.Clip(b), binary.LittleEndian.Uint16(b[8:]), binary.LittleEndian.Uint16(b[10:])}
}

// readPage returns the page with the given ID and marks it as used.
func (p *boltPages) readPage(id uint64) (boltPage, error) {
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

// checkTree verifies the tree rooted at the given page. All keys must be in the range [low, high).
// If high is nil, there is no upper bound.
func (p *boltPages) checkTree(id uint64, low, high []byte) error {
	page, err := p.readPage(id)
	if err != nil {
		return err
	}
	return p.checkPage(page, low, high)
}

// checkPage verifies page and, recursively, its children.
func (p *boltPages) checkPage(page boltPage, low, high []byte) error {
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
			err = errors.New("unexpected nested bucket") // raft-boltdb never nests buckets
		case page.flags == boltBranch:
			err = p.checkTree(e.child, e.key, next)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// A boltElement is an entry in a page. Leaf elements have a value, and branch elements have a
// child.
type boltElement struct {
	flags      uint32
	key, value []byte
	child      uint64 // ID of the child page, which starts with key
}

// elements decodes a branch or leaf page. bbolt packs keys and values contiguously in element
// order, which lets us detect a corrupt count or length.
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
		var position, keyBytes, valueBytes uint32 // position is relative to start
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
