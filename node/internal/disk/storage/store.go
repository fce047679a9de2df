// Package storage manages raft's persistent state: the log, term, vote and snapshots. It decides when
// to write, when to take a snapshot and which log entries to keep afterwards. It also detects stalled
// and full disks.
//
// The log's file formats are implemented by package raftlog. See DESIGN.md for the rationale.
package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Config configures a Store.
type Config struct {
	Dir           *datadir.Dir // its Identity names the log store
	Logger        hclog.Logger
	OnFailure     func(error)   // called if the log cannot be written or read: the node must stop
	CacheBytes    int           // size of the newest entries that stay in memory
	MaxEntryBytes uint64        // size of the largest entry on disk
	DiskTimeout   time.Duration // a write that takes longer counts as stuck
	// BeforeWrite is called before each write of the log, the term or the vote, which fails with its
	// error. The simulator uses it to slow down disks. It may be nil.
	BeforeWrite func() error
	// WrapLog returns what the Store uses in place of the files of the log. The simulator uses it to
	// see what reaches the disk. It may be nil.
	WrapLog func(LogDisk) LogDisk
	// Raft returns the raft that uses the Store, or nil until it runs. Until then, StoreLogs syncs all
	// entries before it returns. The function is nil for a Store that no raft uses.
	Raft func() *raft.Raft
	// OnRecovered is called when a stuck write has completed or failed.
	OnRecovered func(took time.Duration, write string)

	// SnapshotInterval is how often to check whether a snapshot is due. It is randomised up to
	// twice this.
	SnapshotInterval time.Duration
	// SnapshotThreshold is the number of entries since the last snapshot that makes another one due.
	// For 0, see Store.maxEntries.
	SnapshotThreshold uint64
	// StateBytes returns the approximate size of the present state. Only TakeSnapshots calls it.
	StateBytes func() uint64
	// SnapshotBytes is the size of the log since the last snapshot that makes another one due. For
	// 0, see Store.maxGrowth.
	SnapshotBytes uint64
	// TrailingLogs is the maximum number of entries to keep after a snapshot.
	TrailingLogs uint64

	// MinMatchIndex returns the last log index of the follower that lags most, among those that have
	// acknowledged an append in the given term since the given time. It returns math.MaxUint64 if
	// there is no such follower.
	MinMatchIndex func(term uint64, since time.Time) uint64
	// FollowerTimeout is the time without acknowledgements after which a follower counts as
	// unreachable.
	FollowerTimeout time.Duration

	ApplyingIndex   *atomic.Uint64 // the entry that the state machine is applying, or 0; may be nil
	ApplyingChanged *syncs.Signal  // notified at each change of ApplyingIndex
	BacklogBytes    uint64         // how far GetLog may be ahead of that entry
}

// Store is raft's LogStore. Its field Snapshots is raft's SnapshotStore, and its method StableStore
// returns raft's StableStore. The first write that fails stops the node: a node that cannot write
// must not win any more elections.
type Store struct {
	logDisk
	Snapshots *Snapshots
	Disk      *DiskWatch

	cfg     Config
	files   *raftlog.Log
	reserve uint64 // free space in bytes that the next append may need
	behind  writeBehind

	// writtenTerm is the last term that this Store has made durable, or 0.
	writtenTerm atomic.Uint64
	// snapshotting is the number of snapshots being taken, including the compaction that follows.
	snapshotting atomic.Int32
	// isOverdue means that a snapshot has been due since the start, and has not been tried yet.
	isOverdue atomic.Bool
	// mayBeDue receives a value when the log has grown by another logSizeStep, or damage was found.
	mayBeDue chan struct{}
	damage   knownDamage

	mu    sync.RWMutex // guards what follows
	cache logCache     // the newest entries
	size  logSize
}

// Open opens the files of a Store. Call Load before passing the Store to raft.
func Open(cfg Config) (*Store, error) {
	files, err := raftlog.Open(cfg.Dir, cfg.Logger)
	if err != nil {
		return nil, err
	}
	s := &Store{
		logDisk:  files,
		Disk:     NewDiskWatch(cfg.DiskTimeout, cfg.OnRecovered),
		cfg:      cfg,
		files:    files,
		reserve:  2*cfg.MaxEntryBytes + files.ReserveBytes(cfg.MaxEntryBytes),
		mayBeDue: make(chan struct{}, 1),
		cache:    logCache{max: cfg.CacheBytes},
	}
	if cfg.WrapLog != nil {
		s.logDisk = cfg.WrapLog(files)
	}
	s.Snapshots, err = openSnapshots(s)
	if err != nil {
		return nil, errors.Join(err, files.Close())
	}
	return s, nil
}

// Load verifies the log and the newest snapshot, and calls restore with the state in that snapshot,
// if there is one, and visit with each log entry. If Load returns an error, the caller must discard
// the restored state.
//
// Load reads the log and the snapshot in parallel. raft would read them one after another, and is
// configured not to restore snapshots itself (NoSnapshotRestoreOnStart).
func (s *Store) Load(restore func(io.ReadCloser) error, visit func(*raft.Log)) error {
	restored := make(chan error, 1)
	go func() { restored <- s.Snapshots.load(restore) }()
	err := s.check(s.Snapshots.last().index, visit)
	restoreErr := <-restored
	if err := cmp.Or(err, restoreErr); err != nil {
		return err
	}
	return s.files.CatchUpEnd()
}

// FreeDiskSpace removes log entries and snapshots that need not be kept, and returns an error if the
// disk still lacks the space to start. Call it after Load and before raft starts.
func (s *Store) FreeDiskSpace(ctx context.Context) error {
	if err := s.Snapshots.removeAllBut(s.Snapshots.last().id); err != nil {
		return fmt.Errorf("remove old snapshots: %w", err)
	}
	if err := s.RemoveReplacedLog(); err != nil {
		return err
	}
	if err := s.compact(); err != nil {
		return err
	}
	s.isOverdue.Store(s.snapshotDue(0)) // before raft can accept a write
	for {
		// The order matters: once the removal has finished, the check sees all the space that it has
		// freed.
		isFreeing := s.files.IsFreeingSpace()
		err := s.cfg.Dir.CheckFreeSpace(s.cfg.MaxEntryBytes)
		if err == nil || !isFreeing {
			return err
		}
		if !clock.Sleep(ctx, removalPoll) {
			return err
		}
	}
}

// raft returns the raft that uses the Store, or nil.
func (s *Store) raft() *raft.Raft {
	if s.cfg.Raft == nil {
		return nil
	}
	return s.cfg.Raft()
}

// ResetLog removes all log entries and resets the term. It is for a node that was stopped while it
// bootstrapped a cluster, before raft ran for the first time.
func (s *Store) ResetLog() error {
	last, err := s.LastIndex()
	if err == nil && last > 0 {
		err = s.DeleteRange(1, last)
	}
	if err != nil {
		return err
	}
	return s.SetTerm(0)
}

// RemoveInterruptedRestore removes the snapshots of a directory that has never taken part in Raft.
// Only an interrupted restore leaves them. Call it before Open.
func RemoveInterruptedRestore(d *datadir.Dir) error {
	if d.Identity().Joined {
		return nil
	}
	// The directory itself stays, because it may be a mount point.
	entries, err := os.ReadDir(d.File(snapshotsDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(d.File(snapshotsDir), e.Name())))
	}
	return err
}

// Files returns the files that must be in the data directory now.
func (s *Store) Files() []datadir.File {
	out := s.files.Files()
	if id := s.Snapshots.last().id; id != "" {
		out = append(out,
			datadir.File{Name: filepath.Join(snapshotsDir, id, snapshotState)},
			datadir.File{Name: filepath.Join(snapshotsDir, id, snapshotMeta)})
	}
	return out
}
