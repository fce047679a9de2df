package raftlog

import (
	"errors"
	"fmt"
	"iter"
	"os"
	"time"

	"github.com/dengine/dengine/internal/durable"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/go-hclog"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// boltLog implements backend with raft-boltdb.
type boltLog struct{ *raftboltdb.BoltStore }

func (boltLog) IsMonotonic() bool     { return false }
func (boltLog) IsFreeingSpace() bool  { return false }
func (boltLog) ReserveBytes() uint64  { return 0 }
func (boltLog) Files() []datadir.File { return []datadir.File{{InPlace: true}} }

func openBolt(path string, joined bool, _ hclog.Logger) (backend, error) {
	if _, err := os.Stat(path); err == nil {
		if err := prepareBolt(path, joined); err != nil {
			return nil, err
		}
	}
	b, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: boltOptions(), MsgpackUseNewTimeFormat: true})
	if err != nil {
		return nil, err
	}
	return boltLog{b}, nil
}

// prepareBolt verifies an existing file, and ensures that bbolt reads only what is on disk.
//
// raft acknowledges the entries that it finds in the log without storing them again. But the last
// transaction may be only in the page cache: the node was killed before its fsync, or the fsync
// failed. It has then written a meta page, or pages that are still unused.
func prepareBolt(path string, joined bool) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close() // nothing is written to f
	if err := f.Sync(); err != nil {
		return err
	}
	if err := disk.DropCache(f, 0, disk.CacheUnitBytes); err != nil {
		return err
	}
	pages, err := checkBolt(path, !joined, "conf", "logs")
	if err != nil && !joined { // a power failure has torn the new file, and nothing was acknowledged yet
		return os.Remove(path)
	}
	if err != nil {
		return err
	}
	for offset, length := range pages.unused() {
		if err := disk.DropCache(f, offset, length); err != nil {
			return err
		}
	}
	if err := disk.DropCache(f, int64(len(pages.used))*int64(pages.pageBytes), 0); err != nil {
		return err
	}
	return pages.compactIfLarge(f)
}

// compactedSuffix is appended to the name of a bbolt file while its compacted copy is being written.
const compactedSuffix = ".shorter"

// boltOptions returns the options with which every bbolt file is opened.
func boltOptions() *bbolt.Options {
	return &bbolt.Options{
		Timeout:        time.Second,
		NoFreelistSync: true, // bbolt rebuilds the free list when it opens the file
		FreelistType:   bbolt.FreelistMapType,
	}
}

// compactIfLarge replaces the bbolt file f by a copy without unused pages, if these take more
// space than the disk has free. bbolt reuses such pages but never shrinks its file, and snapshots
// need space too.
func (p *boltPages) compactIfLarge(f *os.File) error {
	path := f.Name()
	next := path + compactedSuffix
	if err := os.RemoveAll(next); err != nil { // left behind by an interrupted start
		return err
	}
	unusedBytes := uint64(len(p.used))*p.pageBytes - p.usedBytes
	if unusedBytes <= disk.Free(path) {
		return nil
	}
	for offset, length := range p.unused() { // makes room for the copy
		if disk.PunchHole(f, offset, length) != nil {
			break // the file system does not support holes
		}
	}
	if p.usedBytes+p.usedBytes/4 >= disk.Free(path) { // the copy would not fit
		return nil
	}
	if err := copyBolt(next, path); err != nil {
		return errors.Join(fmt.Errorf("compact the file: %w", err), os.Remove(next))
	}
	return durable.Rename(next, path)
}

// unused returns the offset and the length in bytes of each run of unused pages.
func (p *boltPages) unused() iter.Seq2[int64, int64] {
	return func(yield func(offset, length int64) bool) {
		pageBytes := int64(p.pageBytes)
		for from := 2; from < len(p.used); from++ { // pages 0 and 1 are the meta pages
			to := from
			for to < len(p.used) && !p.used[to] {
				to++
			}
			if to > from && !yield(int64(from)*pageBytes, int64(to-from)*pageBytes) {
				return
			}
			from = to
		}
	}
}

// copyBolt writes the contents of the bbolt file from into the new file to.
func copyBolt(to, from string) error {
	options := boltOptions()
	options.ReadOnly = true
	src, err := bbolt.Open(from, 0, options)
	if err != nil {
		return err
	}
	defer src.Close() // it is only read
	dst, err := bbolt.Open(to, 0o600, boltOptions())
	if err != nil {
		return err
	}
	err = bbolt.Compact(dst, src, 16<<20)
	return errors.Join(err, dst.Close())
}
