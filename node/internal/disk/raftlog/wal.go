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

// walLog is a backend that uses raft-wal.
type walLog struct {
	*wal.WAL
	filer *walFiler
}

// openWAL opens the raft-wal log in the directory at path, creating it if necessary.
func openWAL(path string, _ bool, log hclog.Logger) (backend, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	// If the node was killed, the directory entries for the segment list and the last segment may
	// not have been synced.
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
func (l walLog) StoreLogs(logs []*raft.Log) error {
	err := l.WAL.StoreLogs(logs)
	if errors.Is(err, wal.ErrSealed) { // the last segment is full and the next could not be created
		err = fmt.Errorf("the next log segment needs %s: %w: %w",
			disk.MiB(uint64(l.filer.maxSegmentBytes)), err, syscall.ENOSPC)
	}
	return err
}

// IsFreeingSpace implements backend.
func (l walLog) IsFreeingSpace() bool { return l.filer.remover.pending.Load() > 0 }

// ReserveBytes implements backend. We need space for two segments: one for when the current segment
// fills up, and one because truncating conflicting entries creates a new segment before deleting
// the old ones.
func (l walLog) ReserveBytes(uint64) uint64 { return 2 * uint64(l.filer.maxSegmentBytes) }

// Files implements backend.
func (l walLog) Files() []datadir.File {
	out := []datadir.File{{InPlace: true}, {Name: walMetaFile}}
	for _, s := range l.filer.meta.segments() {
		out = append(out, datadir.File{Name: segment.FileName(s), InPlace: true, MayBeNew: true})
	}
	return out
}

// Close implements io.Closer. Any segments still awaiting removal are cleaned up at the next
// startup.
func (l walLog) Close() error {
	err := l.WAL.Close()
	l.filer.remover.close()
	return err
}

// raft-wal preallocates each segment and can only delete whole segments, so small disks need small
// segments. We limit a segment to 1/16 of the disk, with a minimum of 4 MiB.
const (
	minSegmentBytes    = 4 << 20
	minSegmentsPerDisk = 16
)

// maxSegmentBytes returns the segment size to use for a log in dir.
func maxSegmentBytes(dir string) uint64 {
	defaultSize := uint64(wal.DefaultSegmentSize)
	if size, _, ok := disk.Size(dir); ok {
		return min(max(size/minSegmentsPerDisk, minSegmentBytes), defaultSize)
	}
	return defaultSize
}

// walMetaFile is the name of walMeta's file, which is stored alongside the segments.
const walMetaFile = "meta.json"

// walMeta is a types.MetaStore that holds the list of segments in a raft-wal log. We avoid the
// default MetaStore because it is a bbolt file without checksums. A single flipped bit could drop a
// segment from the list, and raft-wal would then delete it.
type walMeta struct {
	path  string
	mu    sync.Mutex
	saved types.PersistentState
}

// Load implements types.MetaStore. A missing file means that the log is new.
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

// segments returns the log's segments. The caller must not modify the result.
func (m *walMeta) segments() []types.SegmentInfo {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.saved.Segments
}

// GetStable implements types.MetaStore. It is never called, since the term and vote are stored in a
// voteFile.
func (*walMeta) GetStable([]byte) ([]byte, error) { return nil, errors.ErrUnsupported }

// SetStable implements types.MetaStore; see GetStable.
func (*walMeta) SetStable(_, _ []byte) error { return errors.ErrUnsupported }

// save writes s to disk and, on success, updates m.saved.
func (m *walMeta) save(s types.PersistentState) error {
	if err := datadir.WriteJSON(m.path, s); err != nil {
		return err
	}
	m.saved = s
	return nil
}

// Close implements types.MetaStore. It is a no-op.
func (m *walMeta) Close() error { return nil }

// recordSeal marks the tail segment as sealed at index last and adds a new segment after it; see
// walFiler.RecoverTail.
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

// removedSuffix marks segment files that are awaiting removal.
const removedSuffix = ".removed"

// walRemover deletes segment files in the background, one at a time. Each file is shrunk gradually,
// because deleting a whole segment at once would delay the log's fsyncs.
type walRemover struct {
	ctx     context.Context // cancelled by close
	cancel  context.CancelFunc
	queue   chan string  // paths of the files to remove
	pending atomic.Int64 // number of files queued or being removed
	wg      sync.WaitGroup
}

// newWALRemover deletes any files in dir that a previous run had queued for removal, and starts a
// walRemover.
func newWALRemover(dir string) (*walRemover, error) {
	leftovers, _ := filepath.Glob(filepath.Join(dir, "*"+removedSuffix)) // the pattern is valid
	for _, path := range leftovers {
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}

	r := &walRemover{queue: make(chan string, 1024)}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.wg.Go(r.run)
	return r, nil
}

// add queues the file at path for removal. It has no effect after close.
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

// remove truncates the file at path incrementally and then deletes it. Errors are ignored here,
// since the next startup will retry and report them.
func (r *walRemover) remove(path string) {
	if f, err := os.OpenFile(path, os.O_WRONLY, 0); err == nil {
		finished := disk.Shrink(f, func(d time.Duration) bool { return clock.Sleep(r.ctx, d) })
		_ = f.Close()
		if !finished {
			return
		}
	}
	_ = os.Remove(path)
}

// close stops the background goroutine and waits for it to exit.
func (r *walRemover) close() {
	r.cancel()
	r.wg.Wait()
}
