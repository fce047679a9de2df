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

// likeFrames returns an entry whose data looks like frames: small 64-bit integers, after some bytes.
func likeFrames(r *rand.Rand, index uint64, size int) []*raft.Log {
	data := make([]byte, r.IntN(8))
	for len(data) < size {
		data = binary.LittleEndian.AppendUint64(data, 1+r.Uint64N(3))
	}
	return []*raft.Log{{Index: index, Term: 1, Data: data}}
}

// tearAppend appends an entry of the given size to the log in dir, which has a single segment of 4
// KiB and ends with the entry last. Then it undoes a part of the append, as a power failure does.
func tearAppend(t *testing.T, r *rand.Rand, dir string, last uint64, size int) (segment string) {
	t.Helper()
	w, meta := openSmallWAL(t, dir)
	if last > 0 {
		must(t, w.StoreLogs(entries(1, last)))
	}
	segment = files(t, dir, "*.wal")[0]
	before := readFile(t, segment)
	meta.fails = true // the node does not get as far as the next segment
	must(t, w.StoreLogs(likeFrames(r, last+1, size)))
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

// After a torn append, the log opens at every later start, with all complete entries and no others.
func TestTornAppendLeavesNothing(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		last uint64 // before the torn append
		size int
	}{
		"first append":              {0, 2000},
		"later append":              {3, 2000},
		"fills an empty segment":    {0, 5000},
		"fills the rest of segment": {3, 5000},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(12) {
				dir := t.TempDir()
				segment := tearAppend(t, rand.New(rand.NewPCG(seed, 0)), dir, tt.last, tt.size)
				for last := tt.last; last < tt.last+3; last++ {
					w, _ := openSmallWAL(t, dir)
					if got, err := w.LastIndex(); got != last || err != nil {
						t.Fatalf("seed %d: last index = %d (%v), want %d", seed, got, err, last)
					}
					must(t, w.StoreLogs(entries(last+1, last+1)))
					checkLog(t, w, 1, last+1)
					must(t, w.Close())
					wantNoRemains(t, segment)
				}
			}
		})
	}
}

// wantNoRemains verifies that a segment has only zeros after its last append.
func wantNoRemains(t *testing.T, segment string) {
	t.Helper()
	b := readFile(t, segment)
	_, end, err := lastAppend(bytes.NewReader(b), 0)
	must(t, err)
	if written := len(bytes.TrimRight(b, "\x00")); written > int(end) {
		t.Fatalf("the last append ends at byte %d, but the segment has data up to byte %d", end, written)
	}
}

// Removing conflicting entries also writes to the segment, and the node may crash right after that.
func TestRemovalErasesATornAppend(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	segment := tearAppend(t, rand.New(rand.NewPCG(1, 0)), dir, 3, 2000)
	w, _ := openSmallWAL(t, dir)
	must(t, w.DeleteRange(3, 3))
	must(t, w.Close())
	wantNoRemains(t, segment)
}

// What looks like a torn append may be damage, which the caller finds only later.
func TestOpeningErasesNothing(t *testing.T) {
	t.Parallel()
	for _, size := range []int{2000, 5000} {
		dir := t.TempDir()
		segment := tearAppend(t, rand.New(rand.NewPCG(1, 0)), dir, 3, size)
		before := readFile(t, segment)
		must(t, openTestWAL(t, dir).Close())
		if !bytes.Equal(readFile(t, segment), before) || len(files(t, dir, "*.wal")) != 1 {
			t.Errorf("append of %d bytes: opening the log has changed its segments", size)
		}
	}
}

// Earlier builds appended to a segment without erasing the remains.
func TestRemainsOfEarlierBuildsAreIgnored(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	w, _ := openSmallWAL(t, dir)
	must(t, w.StoreLogs(entries(1, 3)))
	must(t, w.Close())
	segment := files(t, dir, "*.wal")[0]
	b := readFile(t, segment)
	_, end, err := lastAppend(bytes.NewReader(b), 0)
	must(t, err)
	for i, frame := range slices.Repeat([]uint64{3, 1, 3, 2}, 8) {
		binary.LittleEndian.PutUint64(b[int(end)+8*i:], frame)
	}
	must(t, os.WriteFile(segment, b, 0o600))
	d := openTestWAL(t, dir)
	must(t, d.StoreLogs(entries(4, 4)))
	checkLog(t, d, 1, 4)
}

// A damaged append is not taken for the end of the log if a complete one follows it.
func TestDamageInTheMiddleHidesNoEntries(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	w, _ := openSmallWAL(t, dir)
	for i := range uint64(3) {
		must(t, w.StoreLogs(entries(i+1, i+1)))
	}
	must(t, w.Close())
	segment := files(t, dir, "*.wal")[0]
	must(t, os.WriteFile(segment, bytes.Replace(readFile(t, segment), []byte("entry 2"), []byte("entry X"), 1), 0o600))
	if last, err := openTestWAL(t, dir).LastIndex(); last != 3 || err != nil {
		t.Errorf("last index = %d (%v), want 3", last, err)
	}
}
