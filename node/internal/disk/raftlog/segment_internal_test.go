package raftlog

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
)

// A segment of testSegmentBytes takes three appends of largeBytes.
const (
	testSegmentBytes = 256 << 10
	largeBytes       = 100 << 10
)

// scan verifies the log as a node without a snapshot would.
func scan(log *Log) error {
	return log.Scan(func(index uint64, _ *raft.Log, damage error) error {
		if damage != nil {
			return log.Damaged(index, damage)
		}
		return nil
	})
}

func segmentFiles(t *testing.T, dir *datadir.Dir) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir.File(datadir.SegmentsDir), "*"))
	must(t, err)
	return paths
}

// startLog opens the log in dir as a node does, but with small segments. It stores entry 1 in a new log,
// so that later appends go to the journal.
func startLog(t *testing.T, dir *datadir.Dir) *Log {
	t.Helper()
	log := openLog(t, dir)
	log.maxSegmentBytes = testSegmentBytes
	must(t, scan(log))
	must(t, log.StartJournal(0))
	if last, _ := log.LastIndex(); last == 0 {
		must(t, log.StoreLogs(entries(1, 1)))
	}
	return log
}

func largeEntry(index uint64) *raft.Log {
	return &raft.Log{Index: index, Term: 1, Data: bytes.Repeat([]byte{'a' + byte(index%26)}, largeBytes)}
}

// appendLarge appends each of the entries separately.
func appendLarge(t *testing.T, log *Log, from, to uint64) {
	t.Helper()
	for index := from; index <= to; index++ {
		must(t, log.StoreLog(largeEntry(index)))
	}
}

func wantLarge(t *testing.T, log *Log, from, to uint64) {
	t.Helper()
	for index := from; index <= to; index++ {
		var got raft.Log
		must(t, log.GetLog(index, &got))
		if !equalLogs([]*raft.Log{&got}, []*raft.Log{largeEntry(index)}) {
			t.Errorf("entry %d is not the one that was stored", index)
		}
	}
}

func allocatedBytes(t *testing.T, paths ...string) (n int64) {
	t.Helper()
	for _, path := range paths {
		var stat syscall.Stat_t
		must(t, syscall.Stat(path, &stat))
		n += stat.Blocks * 512
	}
	return n
}

func TestLargeAppendIsWrittenOnce(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	log := startLog(t, dir)
	appendLarge(t, log, 2, 10)
	must(t, log.Close())
	wantLarge(t, startLog(t, dir), 2, 10) // checkpoints them

	var copies int
	for _, file := range harness.ReadDir(t, dir.Path) {
		copies += bytes.Count(file.Data, largeEntry(5).Data)
	}
	if copies != 1 {
		t.Errorf("the directory holds %d copies of an entry's data, want 1", copies)
	}
}

func TestRecordWithMorePiecesThanOneWriteTakes(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	log := startLog(t, dir)
	must(t, log.StoreLogs(entries(2, 3000)))
	must(t, log.Close())

	if got := len(segmentFiles(t, dir)); got != 1 {
		t.Fatalf("%d segments, want 1", got)
	}
	if !equalLogs(readAll(t, openLog(t, dir)), entries(1, 3000)) {
		t.Error("the log differs after a restart")
	}
}

func TestDeadSegmentsAreRemoved(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	log := startLog(t, dir)
	wantSegments := func(when string, want int) {
		t.Helper()
		if !harness.Within(harness.WaitTimeout, func() bool { return len(segmentFiles(t, dir)) == want }) {
			t.Fatalf("%s: segments = %q, want %d", when, segmentFiles(t, dir), want)
		}
	}

	appendLarge(t, log, 2, 13)
	wantSegments("after the appends", 4)
	before := harness.ReadDir(t, log.segments.dir)
	must(t, log.DeleteRange(1, 6))
	wantSegments("after a compaction", 3)
	must(t, log.DeleteRange(9, 13))
	wantSegments("after a truncation", 2)
	must(t, log.Close())

	before.Write(t, log.segments.dir)
	other := strings.Replace(filepath.Base(segmentFiles(t, dir)[0]), dir.Identity().ID[:8], "00000000", 1)
	harness.Directory{"notes": {}, other: {}}.Write(t, log.segments.dir)
	log = startLog(t, dir)
	wantSegments("after they reappeared along with two other files", 4)
	wantLarge(t, log, 7, 8)
}

func TestSegmentsStayUntilLogIsScanned(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	log := startLog(t, dir)
	appendLarge(t, log, 2, 7)
	must(t, log.transact(opCheckpoint, log.checkpoint))
	must(t, log.Close())

	log = openLog(t, dir)
	must(t, log.ReleaseSpace())
	wantLarge(t, log, 2, 7)
}

func TestReleaseSpaceKeepsOnlyNeededPartsOfSegments(t *testing.T) {
	disks := harness.NewSmallDisks(t)
	path := t.TempDir()
	disks.Mount(path, 32<<10)
	dir, err := datadir.Open(filepath.Join(path, "n1"), "n1")
	must(t, err)
	defer dir.Close()
	log := startLog(t, dir)
	defer func() { log.Close() }()
	wantEntries := func(when string, want int64) {
		t.Helper()
		must(t, log.ReleaseSpace())
		if got := allocatedBytes(t, segmentFiles(t, dir)...) / largeBytes; got != want {
			t.Errorf("%s: the segments take the space of %d entries, want %d", when, got, want)
		}
	}

	appendLarge(t, log, 2, 7)
	must(t, log.DeleteRange(1, 6))
	wantEntries("with the open segment's last entry", 1)

	appendLarge(t, log, 8, 9)
	must(t, log.StoreLogs(entries(10, 10)))
	must(t, log.DeleteRange(1, 9))
	wantEntries("with none of the open segment's entries", 0)

	appendLarge(t, log, 11, 14) // the first one follows the hole
	must(t, log.Close())
	log = startLog(t, dir)
	must(t, log.DeleteRange(13, 14))
	wantEntries("after a truncation", 2)
	wantLarge(t, log, 11, 12)
}

// Whatever happens to a segment, the log must be refused with a message that names it.
func TestDamagedSegmentIsRefusedByName(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	log := startLog(t, dir)
	appendLarge(t, log, 2, 6)
	must(t, log.transact(opCheckpoint, log.checkpoint))
	oldEnd := harness.ReadDir(t, dir.Path)[endFileName]
	appendLarge(t, log, 7, 13)
	files := harness.ReadDir(t, dir.Path)
	segments := segmentFiles(t, dir)

	for fault, damage := range map[string]func(path string) error{
		"missing":    os.Remove,
		"empty":      func(path string) error { return os.Truncate(path, 0) },
		"cut short":  func(path string) error { return os.Truncate(path, 5*largeBytes/2) },
		"older copy": func(path string) error { return os.Truncate(path, 2*(largeBytes+blockBytes)) },
		"first data": func(path string) error { return harness.FlipBit(path, 1000, 0) },
		"last data":  func(path string) error { return harness.FlipBit(path, 5*largeBytes/2, 0) },
	} {
		for i, segment := range segments {
			files := maps.Clone(files)
			if i < len(segments)-1 { // only the last records can be mistaken for torn ones
				files[endFileName] = oldEnd
			}
			path := t.TempDir()
			files.Write(t, path)
			damaged := filepath.Join(path, datadir.SegmentsDir, filepath.Base(segment))
			must(t, damage(damaged))

			_, err := readDirectory(t, path)
			if !errors.Is(err, datadir.ErrDamaged) {
				t.Errorf("segment %d, %s: error = %v, want ErrDamaged", i, fault, err)
			} else if !strings.Contains(err.Error(), damaged) {
				t.Errorf("segment %d, %s: error = %v, want it to mention %s", i, fault, err, damaged)
			}
		}
	}
}

// A segment is only created once the previous record is synced, so even an empty one reveals a gap.
func TestEmptySegmentShowsThatEarlierRecordWasNotTorn(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	log := startLog(t, dir)
	oldEnd := harness.Directory{endFileName: harness.ReadDir(t, dir.Path)[endFileName]}
	appendLarge(t, log, 2, 5)
	must(t, errors.Join(log.Close(), dir.Close()))
	oldEnd.Write(t, dir.Path)
	segments := segmentFiles(t, dir)

	must(t, os.Truncate(segments[1], 0))
	logs, err := readDirectory(t, dir.Path)
	must(t, err)
	if len(logs) != 4 {
		t.Errorf("the log has %d entries before an empty segment, want 4", len(logs))
	}

	must(t, os.Truncate(segments[0], 5*largeBytes/2))
	if _, err := readDirectory(t, dir.Path); !errors.Is(err, datadir.ErrDamaged) {
		t.Errorf("with a damaged record before it: error = %v, want ErrDamaged", err)
	}
}

func TestTermIsKnownWithoutSegment(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	log := startLog(t, dir)
	appendLarge(t, log, 2, 2)
	must(t, os.Remove(segmentFiles(t, dir)[0]))
	if term, ok := log.Term(2); !ok || term != 1 {
		t.Errorf("Term = %d, %t, want 1, true", term, ok)
	}

	log.tail.get(2).Term++
	if term, ok := log.Term(2); ok {
		t.Errorf("Term of a damaged row = %d, want none", term)
	}
}

func TestReadThatLosesRaceWithDeletionIsNotDamage(t *testing.T) {
	t.Parallel()
	log := startLog(t, openDir(t))
	var oldest atomic.Uint64
	var done atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer done.Store(true)

	for range 4 {
		wg.Go(func() {
			for !done.Load() {
				if err := log.GetLog(oldest.Load(), new(raft.Log)); err != nil && !errors.Is(err, raft.ErrLogNotFound) {
					t.Errorf("GetLog: %v", err)
					return
				}
			}
		})
	}

	for index := uint64(2); index <= 100; index++ {
		appendLarge(t, log, index, index)
		must(t, log.DeleteRange(0, index-1))
		must(t, log.ReleaseSegments())
		oldest.Store(index)
	}
}

// This test is not parallel, because the limit applies to the whole process.
func TestLogWorksWithoutFreeDescriptors(t *testing.T) {
	dir := openDir(t)
	log := startLog(t, dir)
	appendLarge(t, log, 2, 4)

	var limit syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	restore := func() { must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)) }
	defer restore()
	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: limit.Max}))

	read := make(chan error, 1)
	go func() { read <- log.GetLog(2, new(raft.Log)) }()
	appendLarge(t, log, 5, 20)
	if len(read) > 0 {
		t.Fatalf("GetLog returned %v without a descriptor", <-read)
	}

	restore()
	must(t, harness.Receive(t, "the read", read))
	appendLarge(t, log, 21, 22)
	must(t, log.Close())
	wantLarge(t, startLog(t, dir), 2, 22)
}

func TestRemovedEmptyDirectoryIsCreatedAgain(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	log := startLog(t, dir)
	must(t, os.Remove(log.segments.dir))

	appendLarge(t, log, 2, 3)
	must(t, log.Close())
	if got := len(segmentFiles(t, dir)); got != 1 {
		t.Errorf("%d segments, want 1", got)
	}
	wantLarge(t, startLog(t, dir), 2, 3)
}

// badDisk fails every read that includes the byte at offset.
type badDisk struct {
	*os.File
	offset int64
}

func (d badDisk) ReadAt(b []byte, offset int64) (int, error) {
	if offset <= d.offset && d.offset < offset+int64(len(b)) {
		return 0, &os.PathError{Op: "read", Path: d.Name(), Err: syscall.EIO}
	}
	return d.File.ReadAt(b, offset)
}

// A block that replay does not need is left to Scan, whose caller may have a snapshot. Any other must not
// pass for a torn record, even if the end marker is behind.
func TestReplayOnlySkipsUnreadableBlocksThatHideNothing(t *testing.T) {
	t.Parallel()
	const record = largeBytes + blockBytes // entries 2 to 4 are in the first segment
	for name, tt := range map[string]struct {
		checkpointed, last uint64
		compacted          bool // whether a small entry is all that is left of the checkpointed ones
		offset             int64
		wantRefused        bool
	}{
		"header of an old record":       {checkpointed: 3, last: 4, offset: 0},
		"header of the last old record": {checkpointed: 4, last: 4, offset: 2 * record},
		"end of a compacted record":     {checkpointed: 3, last: 4, compacted: true, offset: 2*record - 1},
		"header of a compacted record":  {checkpointed: 3, last: 5, compacted: true, offset: record},
		"header of a new record":        {checkpointed: 2, last: 4, offset: record, wantRefused: true},
		"header of the last record":     {checkpointed: 3, last: 4, offset: 2 * record, wantRefused: true},
		"end of the last record":        {checkpointed: 3, last: 4, offset: 3*record - 1, wantRefused: true},
		"end of an earlier segment":     {checkpointed: 3, last: 5, offset: 3*record - 1, wantRefused: true},
	} {
		dir := openDir(t)
		log := startLog(t, dir)
		oldEnd := harness.Directory{endFileName: harness.ReadDir(t, dir.Path)[endFileName]}
		appendLarge(t, log, 2, tt.checkpointed)
		next := tt.checkpointed + 1
		if tt.compacted {
			must(t, log.StoreLogs(entries(next, next)))
			must(t, log.DeleteRange(1, tt.checkpointed))
			next++
		}
		must(t, log.transact(opCheckpoint, log.checkpoint))
		appendLarge(t, log, next, tt.last)
		must(t, log.Close())
		oldEnd.Write(t, dir.Path)

		segment := segmentFiles(t, dir)[0]
		log, err := Open(dir, Options{wrapSegment: func(f *os.File) io.ReaderAt {
			if f.Name() == segment {
				return badDisk{f, tt.offset}
			}
			return f
		}})
		if refused := err != nil; refused != tt.wantRefused {
			t.Errorf("%s: error = %v, want one: %t", name, err, tt.wantRefused)
		}
		if err != nil {
			if !strings.Contains(err.Error(), segment) {
				t.Errorf("%s: error = %v, want it to mention %s", name, err, segment)
			}
			continue
		}

		if last, _ := log.LastIndex(); last != tt.last {
			t.Errorf("%s: last index = %d, want %d", name, last, tt.last)
		}
		must(t, log.Close())
	}
}
