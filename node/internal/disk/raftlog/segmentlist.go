package raftlog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/files/durable"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/syncs"
)

// A segmentList tracks which parts of the segments the log still needs, and frees the rest.
type segmentList struct {
	dir    string
	member string // part of every name, so that we never remove another directory's segments

	mu       sync.Mutex
	extents  map[segmentID][]extent // of every segment, in index order
	open     segmentID              // the segment that is being appended to, or zero
	openSize int64                  // where its last record ends
	complete bool                   // whether extents includes raft-boltdb's rows; until then, nothing is freed

	freeMu syncs.Mutex // held while space is being freed
	closed bool        // guarded by freeMu
}

// An extent is the range of bytes in a segment that an entry needs.
type extent struct {
	index    uint64
	from, to int64
}

func compareIndex(e extent, index uint64) int { return cmp.Compare(e.index, index) }

// name returns a segment's file name. Names sort by their first index.
func (s *segmentList) name(id segmentID) string {
	return fmt.Sprintf("%020d-%.8s-%016x", id.first, s.member, id.epoch)
}

func (s *segmentList) path(id segmentID) string { return filepath.Join(s.dir, s.name(id)) }

// load adds the segments in dir, without any extents, and returns them ordered by their first index.
func (s *segmentList) load(dir *datadir.Dir) (ids []segmentID, err error) {
	s.dir = dir.File(datadir.SegmentsDir)
	s.member = dir.Identity().ID
	s.extents = make(map[segmentID][]extent)

	files, err := os.ReadDir(s.dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	for _, f := range files {
		var id segmentID
		_, err := fmt.Sscanf(f.Name(), "%d-%8s-%x", &id.first, new(string), &id.epoch)
		if err == nil && s.name(id) == f.Name() {
			ids = append(ids, id)
			s.extents[id] = nil
		}
	}

	if len(ids) == 0 {
		return nil, nil
	}
	return ids, durable.SyncDir(s.dir) // if the node was killed, the last name may only be in the page cache
}

// makeDir creates the segments' directory if it is missing, as it also is after a cleanup of empty ones.
func (s *segmentList) makeDir() error {
	if err := os.Mkdir(s.dir, 0o700); errors.Is(err, os.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}

	if err := durable.SyncDir(filepath.Dir(s.dir)); err != nil {
		return errors.Join(err, os.Remove(s.dir)) // or the next call would rely on its name
	}
	return nil
}

// add records that the log needs the given parts of a segment, unless their entries are already listed.
func (s *segmentList) add(id segmentID, extents ...extent) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, e := range extents {
		if i, found := slices.BinarySearchFunc(s.extents[id], e.index, compareIndex); !found {
			s.extents[id] = slices.Insert(s.extents[id], i, e)
		}
		if id == s.open {
			s.openSize = max(s.openSize, e.to)
		}
	}
}

// markComplete allows space to be freed, once every row's extent has been added.
func (s *segmentList) markComplete() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.complete = true
}

// drop forgets the entries from lo to hi. Their deletion must be on disk.
func (s *segmentList) drop(lo, hi uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for id, extents := range s.extents {
		from, _ := slices.BinarySearchFunc(extents, lo, compareIndex)
		to, found := slices.BinarySearchFunc(extents, hi, compareIndex)
		if found {
			to++
		}
		if from < to {
			s.extents[id] = slices.Delete(extents, from, to)
		}
	}
}

// setOpen records that an empty segment is being appended to, or none if id is zero.
func (s *segmentList) setOpen(id segmentID) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.open, s.openSize = id, 0
	if id != (segmentID{}) {
		s.extents[id] = nil
	}
}

// end returns the open segment and its size.
func (s *segmentList) end() (id segmentID, size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open, s.openSize
}

// partition returns the segments that are still needed, and those that can be removed.
func (s *segmentList) partition() (live, dead []segmentID) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for id, extents := range s.extents {
		if s.complete && len(extents) == 0 && id != s.open {
			dead = append(dead, id)
		} else {
			live = append(live, id)
		}
	}
	return live, dead
}

// files returns the open segment, and those with entries after index.
func (s *segmentList) files(index uint64) (files []datadir.File) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for id, extents := range s.extents {
		if id == s.open || len(extents) > 0 && extents[len(extents)-1].index > index {
			files = append(files, datadir.File{Name: filepath.Join(datadir.SegmentsDir, s.name(id)), InPlace: id == s.open})
		}
	}
	return files
}

// free calls f, which frees space, unless the log is closed. The next run may own the files by then.
func (s *segmentList) free(f func() error) error {
	s.freeMu.Lock()
	defer s.freeMu.Unlock()
	if s.closed {
		return os.ErrClosed
	}
	return f()
}

// close waits for any call to free, and makes later ones fail.
func (s *segmentList) close() {
	s.freeMu.Lock()
	defer s.freeMu.Unlock()
	s.closed = true
}

// remove deletes a dead segment. It stays on the list if that fails, so that it is tried again.
func (s *segmentList) remove(id segmentID) error {
	return s.free(func() error {
		if err := os.Remove(s.path(id)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}

		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.extents, id)
		return nil
	})
}

// removeWhenDue removes dead segments, with pauses that let appends through.
func (s *segmentList) removeWhenDue(ctx context.Context, due <-chan struct{}) {
	for receive(ctx, due) {
		_, dead := s.partition()
		for _, id := range dead {
			start := clock.Now()
			_ = s.remove(id) // release reports the error once the space is needed
			if !clock.Sleep(ctx, disk.PauseAfter(time.Since(start))) {
				return
			}
		}
	}
}

// release frees all the space that the log does not need, without pausing.
func (s *segmentList) release() (err error) {
	live, dead := s.partition()
	for _, id := range dead {
		err = errors.Join(err, s.remove(id))
	}
	for _, id := range live {
		err = errors.Join(err, s.free(func() error { return s.punchEnds(id) }))
	}

	if len(dead) > 0 && err == nil {
		err = durable.SyncDir(s.dir) // some file systems only free the space after a sync
	}
	return err
}

// needed returns the range of whole blocks in a segment that holds its entries and any later appends.
func (s *segmentList) needed(id segmentID) (from, to int64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	extents := s.extents[id]
	switch {
	case !s.complete:
		return 0, math.MaxInt64
	case len(extents) == 0 && id == s.open:
		return s.openSize, math.MaxInt64
	case len(extents) == 0:
		return 0, 0
	}

	from = extents[0].from / blockBytes * blockBytes
	if id == s.open {
		return from, math.MaxInt64
	}
	return from, roundUpToBlock(extents[len(extents)-1].to)
}

// punchEnds deallocates the blocks before and after those that are needed. It does nothing if the file
// system does not support holes.
func (s *segmentList) punchEnds(id segmentID) error {
	from, to := s.needed(id)
	f, err := os.OpenFile(s.path(id), os.O_WRONLY, 0)
	if errors.Is(err, os.ErrNotExist) { // it has died and been removed in the meantime
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close() // any change has been synced

	info, err := f.Stat()
	if err != nil {
		return err
	}
	punchedStart := from > 0 && disk.PunchHole(f, 0, from) == nil
	punchedEnd := to < info.Size() && disk.PunchHole(f, to, info.Size()-to) == nil
	if !punchedStart && !punchedEnd {
		return nil
	}
	return f.Sync()
}
