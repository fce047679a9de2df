package raftlog

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	must(t, err)
	return b
}

// frameLikeEntry returns an entry whose data could be mistaken for frame headers. The data is a
// random amount of padding followed by small 64-bit integers.
func frameLikeEntry(r *rand.Rand, index uint64, size int) []*raft.Log {
	data := make([]byte, r.IntN(8))
	for len(data) < size {
		data = binary.LittleEndian.AppendUint64(data, 1+r.Uint64N(3))
	}
	return []*raft.Log{{Index: index, Term: 1, Data: data}}
}

// tearAppend simulates a power failure during an append. It creates a log in dir with a single 4
// KiB segment containing the entries up to last, appends an entry of the given size, and then
// reverts one of the modified sectors. It returns the segment's path.
func tearAppend(t *testing.T, r *rand.Rand, dir string, last uint64, size int) (segment string) {
	t.Helper()
	w, meta := openSmallWAL(t, dir)
	if last > 0 {
		must(t, w.StoreLogs(entries(1, last)))
	}
	segment = globFiles(t, dir, "*.wal")[0]
	before := readFile(t, segment)

	meta.fails = true // crash before rolling over to the next segment
	must(t, w.StoreLogs(frameLikeEntry(r, last+1, size)))
	must(t, w.Close())
	after := readFile(t, segment)
	before = append(before, make([]byte, len(after)-len(before))...)

	const sector = 512
	var changed []int
	for at := 0; at < len(after); at += sector {
		end := min(at+sector, len(after))
		if !bytes.Equal(before[at:end], after[at:end]) {
			changed = append(changed, at)
		}
	}

	lost := changed[r.IntN(len(changed))]
	copy(after[lost:], before[lost:min(lost+sector, len(after))])
	must(t, os.WriteFile(segment, after, 0o600))
	return segment
}

// After a torn append, every later restart must find all the complete entries and nothing else.
func TestTornAppendIsDiscarded(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		last uint64 // last index before the torn append
		size int
	}{
		"first append":                {0, 2000},
		"later append":                {3, 2000},
		"fills an empty segment":      {0, 5000},
		"fills a partly used segment": {3, 5000},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(12) {
				dir := t.TempDir()
				segment := tearAppend(t, rand.New(rand.NewPCG(seed, 0)), dir, tt.last, tt.size)

				for last := tt.last; last < tt.last+3; last++ {
					w, _ := openSmallWAL(t, dir)
					if got, err := w.LastIndex(); err != nil || got != last {
						t.Fatalf("seed %d: LastIndex() = %d, %v; want %d, nil", seed, got, err, last)
					}
					must(t, w.StoreLogs(entries(last+1, last+1)))
					checkLog(t, w, 1, last+1)
					must(t, w.Close())
					wantNoLeftovers(t, segment)
				}
			}
		})
	}
}

// wantNoLeftovers checks that the segment contains only zeros after its last append.
func wantNoLeftovers(t *testing.T, segment string) {
	t.Helper()
	b := readFile(t, segment)
	_, end, err := lastAppend(bytes.NewReader(b), 0)
	must(t, err)
	if written := len(bytes.TrimRight(b, "\x00")); written > int(end) {
		t.Fatalf("the last append ends at byte %d, but the segment has data up to byte %d", end, written)
	}
}

// Truncating conflicting entries also writes to the segment. It has to erase any leftovers too,
// since the node could crash right afterwards.
func TestDeleteRangeErasesTornAppend(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	segment := tearAppend(t, rand.New(rand.NewPCG(1, 0)), dir, 3, 2000)

	w, _ := openSmallWAL(t, dir)
	must(t, w.DeleteRange(3, 3))
	must(t, w.Close())

	wantNoLeftovers(t, segment)
}

// Opening the log must not erase an apparently torn append, since the caller may later find that it
// is really corruption.
func TestTornAppendStaysOnDiskWhenLogIsOpened(t *testing.T) {
	t.Parallel()
	for _, size := range []int{2000, 5000} {
		dir := t.TempDir()
		segment := tearAppend(t, rand.New(rand.NewPCG(1, 0)), dir, 3, size)
		before := readFile(t, segment)

		must(t, openTestWAL(t, dir).Close())

		if !bytes.Equal(readFile(t, segment), before) {
			t.Errorf("%d-byte torn append: opening the log modified the segment", size)
		}
		if got := len(globFiles(t, dir, "*.wal")); got != 1 {
			t.Errorf("%d-byte torn append: log has %d segments after opening, want 1", size, got)
		}
	}
}

// Older builds appended to a segment without first erasing the leftovers of a torn append.
func TestLogIgnoresTornAppendLeftByOlderBuild(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	w, _ := openSmallWAL(t, dir)
	must(t, w.StoreLogs(entries(1, 3)))
	must(t, w.Close())

	segment := globFiles(t, dir, "*.wal")[0]
	b := readFile(t, segment)
	_, end, err := lastAppend(bytes.NewReader(b), 0)
	must(t, err)
	for i, frame := range slices.Repeat([]uint64{3, 1, 3, 2}, 8) {
		binary.LittleEndian.PutUint64(b[int(end)+8*i:], frame)
	}
	must(t, os.WriteFile(segment, b, 0o600))

	store := openTestWAL(t, dir)
	must(t, store.StoreLogs(entries(4, 4)))
	checkLog(t, store, 1, 4)
}

// A damaged append must not be mistaken for the end of the log if it is followed by a complete one.
func TestDamagedAppendDoesNotHideLaterEntries(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	w, _ := openSmallWAL(t, dir)
	for i := range uint64(3) {
		must(t, w.StoreLogs(entries(i+1, i+1)))
	}
	must(t, w.Close())

	segment := globFiles(t, dir, "*.wal")[0]
	must(t, os.WriteFile(segment, bytes.Replace(readFile(t, segment), []byte("entry 2"), []byte("entry X"), 1), 0o600))

	if last, err := openTestWAL(t, dir).LastIndex(); err != nil || last != 3 {
		t.Errorf("with entry 2 of 3 damaged, LastIndex() = %d, %v; want 3, nil", last, err)
	}
}
