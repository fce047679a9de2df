package raftlog

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/files/durable"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// walLog implements backend with raft-wal.
type walLog struct {
	*wal.WAL
	filer *walFiler
}

// openWAL opens the raft-wal log in the directory path, and creates both if necessary.
func openWAL(path string, _ bool, log hclog.Logger) (backend, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	// A node that was killed may have left the list of segments, or the name of the last one, unsynced.
	if err := durable.SyncDir(path); err != nil {
		return nil, err
	}
	f, err := newWALFiler(path, uint32(maxSegmentBytes(path)))
	if err != nil {
		return nil, err
	}
	open := func() (*wal.WAL, error) {
		return wal.Open(path, wal.WithLogger(log.Named("wal")), wal.WithMetaStore(f.meta), wal.WithSegmentFiler(f))
	}
	w, err := open()
	if errors.Is(err, errSealRecorded) { // see walFiler.RecoverTail
		w, err = open()
	}
	if err != nil {
		f.remover.close()
		return nil, err
	}
	return walLog{w, f}, nil
}

// StoreLogs implements raft.LogStore.
func (d walLog) StoreLogs(logs []*raft.Log) error {
	err := d.WAL.StoreLogs(logs)
	if errors.Is(err, wal.ErrSealed) { // the last segment is full, and creating the next one failed
		err = fmt.Errorf("the next log segment needs %s: %w: %w",
			disk.MiB(uint64(d.filer.maxSegmentBytes)), err, syscall.ENOSPC)
	}
	return err
}

// IsFreeingSpace implements backend.
func (d walLog) IsFreeingSpace() bool { return d.filer.remover.pending.Load() > 0 }

// ReserveBytes implements backend. A full segment needs a successor. Removing conflicting entries
// from the end of the log creates another segment before old ones are deleted.
func (d walLog) ReserveBytes(uint64) uint64 { return 2 * uint64(d.filer.maxSegmentBytes) }

// Files implements backend.
func (d walLog) Files() []datadir.File {
	out := []datadir.File{{InPlace: true}, {Name: walMetaFile}}
	for _, s := range d.filer.meta.segments() {
		out = append(out, datadir.File{Name: segment.FileName(s), InPlace: true, MayBeNew: true})
	}
	return out
}

// Close implements io.Closer. Segments that have not been removed yet are removed by the next start.
func (d walLog) Close() error {
	err := d.WAL.Close()
	d.filer.remover.close()
	return err
}

// raft-wal allocates a segment at its full size, and removes it only as a whole. Segments must
// therefore be short on a small disk: at most 1/16 of it, but at least 4 MiB.
const (
	minSegmentBytes    = 4 << 20
	minSegmentsPerDisk = 16
)

// maxSegmentBytes returns the size of the segments for a log in dir.
func maxSegmentBytes(dir string) uint64 {
	usual := uint64(wal.DefaultSegmentSize)
	if size, _, known := disk.Size(dir); known {
		return min(max(size/minSegmentsPerDisk, minSegmentBytes), usual)
	}
	return usual
}

// walMetaFile is the name of a walMeta's file, in the directory of the segments.
const walMetaFile = "meta.json"

// walMeta implements types.MetaStore: it stores the list of segments that make up a raft-wal log. It
// replaces raft-wal's own MetaStore, a bbolt file without checksums. One flipped bit there can hide a
// segment, and raft-wal deletes segments that are not in the list.
type walMeta struct {
	path  string
	mu    sync.Mutex
	saved types.PersistentState
}

// Load implements types.MetaStore. If the file does not exist, the log is new.
func (m *walMeta) Load(dir string) (types.PersistentState, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.path = filepath.Join(dir, walMetaFile)
	err := datadir.ReadJSON(filepath.Dir(dir), m.path, &m.saved)
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	return m.saved, err
}

// CommitState implements types.MetaStore.
func (m *walMeta) CommitState(s types.PersistentState) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	s.Segments = slices.Clone(s.Segments)
	return m.save(s)
}

// segments returns the segments of the log. The caller must not change them.
func (m *walMeta) segments() []types.SegmentInfo {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.saved.Segments
}

// GetStable implements types.MetaStore. It is not used: a voteFile stores the term and the vote.
func (*walMeta) GetStable([]byte) ([]byte, error) { return nil, errors.ErrUnsupported }

// SetStable implements types.MetaStore; see GetStable.
func (*walMeta) SetStable(_, _ []byte) error { return errors.ErrUnsupported }

// save writes s to the file. If that fails, m.saved stays as it is.
func (m *walMeta) save(s types.PersistentState) error {
	if err := datadir.WriteJSON(m.path, s); err != nil {
		return err
	}
	m.saved = s
	return nil
}

// Close implements types.MetaStore. There is no open file to close.
func (m *walMeta) Close() error { return nil }

// recordSeal records that the last segment is full and ends with the entry at index last, and that
// another segment follows. See walFiler.RecoverTail.
func (m *walMeta) recordSeal(last uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	segments := slices.Clone(m.saved.Segments)
	tail := &segments[len(segments)-1]
	tail.SealTime = time.Now()
	tail.MaxIndex = last
	next := types.SegmentInfo{
		ID:         m.saved.NextSegmentID,
		BaseIndex:  last + 1,
		MinIndex:   last + 1,
		Codec:      tail.Codec,
		CreateTime: time.Now(),
		SizeLimit:  tail.SizeLimit,
	}
	return m.save(types.PersistentState{NextSegmentID: next.ID + 1, Segments: append(segments, next)})
}

// removedSuffix is appended to the names of segments that wait to be removed.
const removedSuffix = ".removed"

// walRemover removes files in the background. It removes one file at a time, in pieces with pauses:
// removing a whole segment at once would delay the fsync of the log.
type walRemover struct {
	ctx     context.Context // cancelled by close
	stop    context.CancelFunc
	queue   chan string  // paths
	pending atomic.Int64 // number of files that are in the queue or being removed
	wg      sync.WaitGroup
}

// newWALRemover returns a walRemover, after it has removed the files that an earlier run left in dir.
func newWALRemover(dir string) (*walRemover, error) {
	left, _ := filepath.Glob(filepath.Join(dir, "*"+removedSuffix)) // the pattern is valid
	for _, path := range left {
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}
	r := &walRemover{queue: make(chan string, 1024)}
	r.ctx, r.stop = context.WithCancel(context.Background())
	r.wg.Go(r.run)
	return r, nil
}

// add queues the file at path. After close, it has no effect.
func (r *walRemover) add(path string) {
	r.pending.Add(1)
	select {
	case r.queue <- path:
	case <-r.ctx.Done():
	}
}

// run removes the queued files until close is called.
func (r *walRemover) run() {
	for {
		select {
		case path := <-r.queue:
			r.remove(path)
			r.pending.Add(-1)
		case <-r.ctx.Done():
			return
		}
	}
}

// remove truncates the file at path step by step, and then removes it. Errors are ignored, because
// the next start tries again and reports them.
func (r *walRemover) remove(path string) {
	if f, err := os.OpenFile(path, os.O_WRONLY, 0); err == nil {
		isRunning := disk.Shrink(f, func(d time.Duration) bool { return clock.Sleep(r.ctx, d) })
		_ = f.Close()
		if !isRunning {
			return
		}
	}
	_ = os.Remove(path)
}

// close stops the removal, and blocks until run has returned.
func (r *walRemover) close() {
	r.stop()
	r.wg.Wait()
}
