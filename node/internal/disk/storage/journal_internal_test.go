package storage

import (
	"bytes"
	"errors"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
)

const journalFile = "log.journal"

// startTestStore is like openTestStore, but prepares the Store as a node does, and stores entry 1. Later
// appends go to the journal.
func startTestStore(t testing.TB, path string, opts ...func(*Config)) *Store {
	t.Helper()
	s := openTestStore(t, path, opts...)
	must(t, s.cfg.Dir.Update(func(i *datadir.Identity) { i.Joined = true }))
	must(t, s.Load(nil, func(*raft.Log) {}))
	must(t, s.FreeDiskSpace())
	must(t, s.StoreLogs(entries(1, 1)))
	return s
}

// appendEntry appends an entry with the given term and data.
func appendEntry(s *Store, term uint64, data []byte) error {
	last, err := s.LastIndex()
	return errors.Join(err, s.StoreLog(&raft.Log{Index: last + 1, Term: term, Data: data}))
}

// checkpointEntryBytes is the size of an entry that takes 32 KiB of the ring, so that 16 of them make a
// checkpoint due.
const checkpointEntryBytes = 31 << 10

// segmentEntryBytes is the size of an entry that goes to a segment.
const segmentEntryBytes = 40 << 10

// makeCheckpointDue appends enough to an empty journal to start a checkpoint.
func makeCheckpointDue(t *testing.T, s *Store) {
	t.Helper()
	for range 16 {
		must(t, appendEntry(s, 1, make([]byte, checkpointEntryBytes)))
	}
}

// readCopy reads the store from a copy of files.
func readCopy(t *testing.T, files harness.Directory) (persistedState, error) {
	t.Helper()
	dir := t.TempDir()
	defer os.RemoveAll(dir)
	files.Write(t, dir)
	return readStore(dir, 0)
}

// checkpoint appends an entry that goes to a segment, and then empties the journal.
func checkpoint(s *Store, term uint64) error {
	if err := appendEntry(s, term, make([]byte, segmentEntryBytes)); err != nil {
		return err
	}

	s.files.SetSnapshotIndex(math.MaxUint64)
	defer s.files.SetSnapshotIndex(0)
	if !harness.Within(harness.WaitTimeout, func() bool { return s.files.JournaledBytes() == 0 }) {
		return errors.New("there was no checkpoint")
	}
	return nil
}

// The disk may have slowed down since the last write, and a node has only a few seconds to stop.
func TestCloseLeavesEntriesInJournal(t *testing.T) {
	t.Parallel()
	path := t.TempDir()
	s := startTestStore(t, path)
	must(t, s.StoreLogs(entries(2, 5)))

	running := harness.ReadDir(t, path)
	must(t, s.Close())
	stopped := harness.ReadDir(t, path)
	for name, file := range stopped {
		if !bytes.Equal(file.Data, running[name].Data) {
			t.Errorf("Close modified %s", name)
		}
	}

	got, err := readCopy(t, stopped)
	must(t, err)
	if len(got.logs) != 5 {
		t.Errorf("the log has %d entries after a restart, want 5", len(got.logs))
	}
	delete(stopped, journalFile)
	if _, err := readCopy(t, stopped); !errors.Is(err, datadir.ErrDamaged) {
		t.Errorf("without the journal: error = %v, want ErrDamaged", err)
	}
}

// After a crash, going back to any earlier version of one file must be harmless or refused.
func TestRevertedFileIsRefusedOrHarmless(t *testing.T) {
	t.Parallel()
	path := t.TempDir()
	s := startTestStore(t, path)
	small := func(term uint64) func() error {
		return func() error { return appendEntry(s, term, []byte("small")) }
	}
	restart := func() error {
		must(t, errors.Join(s.Close(), s.cfg.Dir.Close()))
		s = openTestStore(t, path)
		return errors.Join(s.Load(nil, func(*raft.Log) {}), s.FreeDiskSpace())
	}

	var history []harness.Directory
	for _, step := range []func() error{
		small(1), func() error { return checkpoint(s, 1) }, small(1), small(1), small(1),
		func() error { return s.DeleteRange(5, 7) },
		small(2), restart,
		func() error { return s.DeleteRange(5, 5) },
		small(3), small(3), func() error { return checkpoint(s, 3) }, small(3), small(3),
	} {
		must(t, step())
		must(t, s.files.ReleaseSegments()) // or one could vanish while it is being read
		history = append(history, harness.ReadDir(t, path))
	}

	for _, now := range []int{6, 10, len(history) - 1} { // soon after each truncation, and at the end
		want, err := readCopy(t, history[now])
		must(t, err)

		for step, old := range history[:now] {
			for _, name := range []string{"raft.db", journalFile, "log.end", "node.json"} {
				files := maps.Clone(history[now])
				files[name] = old[name]

				got, err := readCopy(t, files)
				if err != nil && !errors.Is(err, datadir.ErrDamaged) {
					t.Errorf("%s from step %d at step %d: error = %v, want ErrDamaged", name, step, now, err)
				}
				if err == nil && !got.equal(want) {
					t.Errorf("%s from step %d at step %d went undetected and changed the log", name, step, now)
				}
			}
		}
	}
}

// Only log.end tells a damaged last record from one that a power failure has torn.
func TestDamagedRecordIsToldFromTornOne(t *testing.T) {
	t.Parallel()
	path := t.TempDir()
	s := startTestStore(t, path)
	firstEnd := harness.ReadDir(t, path)["log.end"]
	must(t, appendEntry(s, 1, []byte("earlier record")))
	must(t, appendEntry(s, 1, []byte("last record")))
	crashed := harness.ReadDir(t, path)

	for _, tt := range []struct {
		damaged     string
		end         harness.DirFile
		wantRefused bool
	}{
		{"last record", crashed["log.end"], true},
		{"last record", firstEnd, false},
		{"earlier record", firstEnd, true},
	} {
		journal := crashed[journalFile]
		journal.Data = bytes.Replace(journal.Data, []byte(tt.damaged), bytes.ToUpper([]byte(tt.damaged)), 1)
		files := maps.Clone(crashed)
		files[journalFile] = journal
		files["log.end"] = tt.end

		got, err := readCopy(t, files)
		switch {
		case !tt.wantRefused:
			must(t, err)
			if len(got.logs) != 2 {
				t.Errorf("the log has %d entries before a torn record, want 2", len(got.logs))
			}
		case !errors.Is(err, datadir.ErrDamaged):
			t.Errorf("damaged %s: error = %v, want ErrDamaged", tt.damaged, err)
		case !strings.Contains(err.Error(), journalFile):
			t.Errorf("damaged %s: error = %v, want it to mention %s", tt.damaged, err, journalFile)
		}
	}
}

// Emptying a damaged journal would destroy what is left of it.
func TestRefusedLogIsNotModified(t *testing.T) {
	t.Parallel()
	path := t.TempDir()
	s := startTestStore(t, path)
	must(t, s.StoreLogs(entries(2, 2)))
	must(t, s.StoreLogs(entries(3, 3)))
	before := harness.ReadDir(t, path)
	journal := before[journalFile].Data
	journal[len(journal)-1]++

	path = t.TempDir()
	before.Write(t, path)
	s = openTestStore(t, path)
	if err := s.Load(nil, func(*raft.Log) {}); !errors.Is(err, datadir.ErrDamaged) {
		t.Fatalf("Load returned %v, want ErrDamaged", err)
	}
	must(t, s.Close())

	after := harness.ReadDir(t, path)
	for _, name := range []string{journalFile, "log.end", "node.json"} {
		if !bytes.Equal(after[name].Data, before[name].Data) {
			t.Errorf("%s was modified", name)
		}
	}

	// raft-boltdb commits a transaction whenever it is opened, so its file cannot be compared.
	journal[len(journal)-1]--
	after[journalFile] = before[journalFile]
	got, err := readCopy(t, after)
	must(t, err)
	if len(got.logs) != 3 {
		t.Errorf("the log has %d entries once the journal is repaired, want 3", len(got.logs))
	}
}

func TestFailedCheckpointStopsNode(t *testing.T) {
	t.Parallel()
	var failing atomic.Bool
	causes := make(chan error, 2)
	path := t.TempDir()
	s := startTestStore(t, path, func(c *Config) {
		c.OnFailure = func(err error) { causes <- err }
		c.BeforeWrite = func(fsyncs int) error {
			if failing.Load() && fsyncs == raftlog.TransactionFsyncs {
				return syscall.EIO
			}
			return nil
		}
	})

	failing.Store(true)
	makeCheckpointDue(t, s)
	if cause := harness.Receive(t, "the failure", causes); !errors.Is(cause, syscall.EIO) {
		t.Errorf("the node was stopped with cause %v, want EIO", cause)
	}

	failing.Store(false)
	if err := appendEntry(s, 1, nil); !errors.Is(err, syscall.EIO) {
		t.Errorf("the next append returned %v, want EIO", err)
	}
	must(t, s.Close())

	got, err := readCopy(t, harness.ReadDir(t, path))
	must(t, err)
	if len(got.logs) != 17 {
		t.Errorf("the log has %d entries after a restart, want 17", len(got.logs))
	}
}

func TestHungCheckpointOnlyStallsAppendsOnceJournalIsFull(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var hanging atomic.Bool
		resume := make(chan struct{})
		s := startTestStore(t, t.TempDir(), func(c *Config) {
			c.BeforeWrite = func(fsyncs int) error {
				if hanging.Load() && fsyncs == raftlog.TransactionFsyncs {
					<-resume
				}
				return nil
			}
		})

		hanging.Store(true)
		makeCheckpointDue(t, s)
		time.Sleep(time.Hour)
		must(t, s.SetTerm(2))
		for range 48 { // the journal has room for 64
			must(t, appendEntry(s, 2, make([]byte, checkpointEntryBytes)))
		}
		must(t, s.Disk.Check())

		appended := make(chan error)
		go func() { appended <- appendEntry(s, 2, make([]byte, checkpointEntryBytes)) }()
		time.Sleep(time.Hour)
		if err := s.Disk.Check(); !errors.Is(err, ErrDiskStalled) {
			t.Errorf("Check returned %v with a full journal, want ErrDiskStalled", err)
		}

		close(resume)
		must(t, <-appended)
	})
}

// A leader would step aside if the writes that take more fsyncs than an append counted as stalled.
func TestUniformlySlowDiskIsNotStalledByTransactions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const fsyncTime = 2 * time.Second
		var s *Store
		var checking atomic.Bool
		s = startTestStore(t, t.TempDir(), func(c *Config) {
			c.DiskTimeout = time.Second
			c.BeforeWrite = func(fsyncs int) error {
				if fsyncs == raftlog.TransactionFsyncs {
					fsyncs++ // the file grows
				}
				time.Sleep(time.Duration(fsyncs) * fsyncTime)
				if checking.Load() {
					return s.Disk.Check()
				}
				return nil
			}
		})
		for range 3 {
			must(t, appendEntry(s, 1, nil))
		}

		checking.Store(true)
		makeCheckpointDue(t, s)
		synctest.Wait()
		last, _ := s.LastIndex()
		must(t, s.StoreLog(&raft.Log{Index: last + 1, Term: 1, Extensions: make([]byte, 2<<20)})) // waits for the checkpoint
		checking.Store(false)
	})
}

func TestJournaledEntriesCountAsUsedSpace(t *testing.T) {
	t.Parallel()
	s := startTestStore(t, t.TempDir())
	before := s.NeededBytes()
	must(t, appendEntry(s, 1, make([]byte, checkpointEntryBytes)))
	if got := s.NeededBytes() - before; got < checkpointEntryBytes {
		t.Errorf("the needed space grew by %d bytes, want at least %d", got, checkpointEntryBytes)
	}
}

// After a power failure, the end marker is all that shows how much the journal must hold.
func TestEndMarkerIsSyncedSoonAfterAppend(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var syncs atomic.Int32
		s := startTestStore(t, t.TempDir(), func(c *Config) {
			c.BeforeWrite = func(int) error {
				syncs.Add(1)
				return nil
			}
		})
		must(t, appendEntry(s, 1, nil))
		syncs.Store(0)

		for _, wait := range []time.Duration{raftlog.EndSyncDelay, time.Hour} {
			time.Sleep(wait)
			synctest.Wait()
			if got := syncs.Load(); got != 1 {
				t.Errorf("%d syncs within %v of the last append, want 1", got, wait)
			}
		}
	})
}

func TestHungCompactionDelaysNeitherAppendsNorVotes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var hanging atomic.Bool
		resume := make(chan struct{})
		s := startTestStore(t, t.TempDir(), func(c *Config) {
			c.BeforeWrite = func(fsyncs int) error {
				if hanging.Load() && fsyncs == raftlog.TransactionFsyncs {
					<-resume
				}
				return nil
			}
		})
		must(t, s.StoreLogs(entries(2, 5)))

		hanging.Store(true)
		compacted := make(chan error)
		go func() { compacted <- s.DeleteRange(1, 3) }()
		synctest.Wait()
		must(t, s.SetTerm(2))
		must(t, appendEntry(s, 2, nil))

		close(resume)
		must(t, <-compacted)
	})
}

// On a full disk, a checkpoint may only fit into the space of the entries that are being deleted.
func TestCompactionFreesSpaceBeforeItCheckpoints(t *testing.T) {
	t.Parallel()
	var s *Store
	var firstAtWrite []uint64
	s = startTestStore(t, t.TempDir(), func(c *Config) {
		c.BeforeWrite = func(fsyncs int) error {
			if fsyncs == raftlog.TransactionFsyncs && s != nil && s.files.JournaledBytes() > 0 {
				first, _ := s.FirstIndex()
				firstAtWrite = append(firstAtWrite, first)
			}
			return nil
		}
	})
	must(t, s.StoreLogs(entries(2, 4)))
	must(t, checkpoint(s, 1))
	must(t, s.StoreLogs(entries(6, 9)))

	firstAtWrite = nil
	must(t, s.DeleteRange(1, 8))
	if !slices.Contains(firstAtWrite, 5) {
		t.Errorf("the log started at %v during the writes up to the checkpoint, want it to reach 5", firstAtWrite)
	}
}

// These faults must be noticed even if a power failure has left the end marker behind.
func TestJournalIsNeverSilentlyIgnored(t *testing.T) {
	t.Parallel()
	path := t.TempDir()
	s := openTestStore(t, path)
	must(t, s.cfg.Dir.Update(func(i *datadir.Identity) { i.Joined = true }))
	must(t, s.StoreLogs(entries(1, 1)))
	stopped := harness.ReadDir(t, path) // from before the journal
	must(t, s.FreeDiskSpace())
	must(t, appendEntry(s, 1, nil))
	crashed := harness.ReadDir(t, path)

	db := crashed["raft.db"]
	db.Data = bytes.ReplaceAll(db.Data, []byte("JournalEpoch"), []byte("JournalEpoci"))
	for name, file := range map[string]harness.DirFile{"raft.db": db, "node.json": stopped["node.json"], journalFile: {}} {
		files := maps.Clone(crashed)
		files["log.end"] = stopped["log.end"]
		files[name] = file
		if _, err := readCopy(t, files); !errors.Is(err, datadir.ErrDamaged) {
			t.Errorf("with a bad %s: error = %v, want ErrDamaged", name, err)
		}
	}
}
