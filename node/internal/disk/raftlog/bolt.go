package raftlog

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/dengine/dengine/internal/files/durable"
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
func (boltLog) Files() []datadir.File { return []datadir.File{{InPlace: true}} }

// boltLeafEntries is how many entries of any size bbolt keeps in one leaf before it splits the leaf.
const boltLeafEntries = 4

// ReserveBytes implements backend. bbolt writes a new copy of each leaf that it changes. An append
// copies the last leaf, and the compaction after it the leaf at which the log then begins.
func (boltLog) ReserveBytes(maxEntryBytes uint64) uint64 { return 2 * boltLeafEntries * maxEntryBytes }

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

// prepareBolt verifies an existing file, and compacts it if necessary.
func prepareBolt(path string, joined bool) error {
	if err := syncBolt(path); err != nil {
		return err
	}
	pages, err := checkBolt(path, !joined, "conf", "logs")
	if err != nil && !joined { // a power failure has torn the new file, and nothing was acknowledged yet
		return os.Remove(path)
	}
	if err != nil {
		return err
	}
	return pages.compactIfLarge(path)
}

// syncBolt ensures that the meta pages are read as they are on disk. The last one may be only in the
// page cache: the node was killed before its fsync, or the fsync failed. The next transaction would
// then overwrite pages that the state on disk still uses.
func syncBolt(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close() // nothing is written to f
	if err := f.Sync(); err != nil {
		return err
	}
	return disk.DropCache(f, 0, disk.CacheUnitBytes)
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

// compactIfLarge replaces the bbolt file at path by a copy without unused pages, if these take more
// space than the disk has free. bbolt reuses such pages but never shrinks its file, and snapshots
// need space too.
func (p *boltPages) compactIfLarge(path string) error {
	next := path + compactedSuffix
	if err := os.RemoveAll(next); err != nil { // left behind by an interrupted start
		return err
	}
	unusedBytes := uint64(len(p.used))*p.pageBytes - p.usedBytes
	if unusedBytes <= disk.Free(path) {
		return nil
	}
	if err := p.punchHoles(path); err != nil {
		return err
	}
	if p.usedBytes+p.usedBytes/4 >= disk.Free(path) { // the copy would not fit
		return nil
	}
	if err := copyBolt(next, path); err != nil {
		return errors.Join(fmt.Errorf("compact the file: %w", err), os.Remove(next))
	}
	return durable.Rename(next, path)
}

// punchHoles returns the disk space of unused pages to the file system, which makes room for the
// copy. It has no effect if the file system does not support holes.
func (p *boltPages) punchHoles(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	pageBytes := int64(p.pageBytes)
	for from := 2; from < len(p.used); from++ { // pages 0 and 1 are the meta pages
		to := from
		for to < len(p.used) && !p.used[to] {
			to++
		}
		if to > from {
			err := disk.PunchHole(f, int64(from)*pageBytes, int64(to-from)*pageBytes)
			if err != nil {
				break
			}
		}
		from = to
	}
	return f.Close()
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
