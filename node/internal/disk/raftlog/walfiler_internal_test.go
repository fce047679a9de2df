package raftlog

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/types"
)

// countingFiler counts the reads from sealed segments that reach raft-wal's own reader.
type countingFiler struct {
	types.SegmentFiler
	reads *atomic.Int64
}

type countingReader struct {
	types.SegmentReader
	reads *atomic.Int64
}

func (f countingFiler) Open(info types.SegmentInfo) (types.SegmentReader, error) {
	r, err := f.SegmentFiler.Open(info)
	return countingReader{r, f.reads}, err
}

func (r countingReader) GetLog(index uint64) (*types.PooledBuffer, error) {
	r.reads.Add(1)
	return r.SegmentReader.GetLog(index)
}

// openCountingWAL opens the log in dir. It also returns a counter of the reads that fall back from
// walReader to raft-wal.
func openCountingWAL(t *testing.T, dir string) (*wal.WAL, *atomic.Int64) {
	t.Helper()
	f, err := newWALFiler(dir, 1<<20)
	if err != nil {
		t.Fatal(err)
	}

	reads := new(atomic.Int64)
	f.SegmentFiler = countingFiler{f.SegmentFiler, reads}
	w, err := wal.Open(dir, wal.WithMetaStore(f.meta), wal.WithSegmentFiler(f))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.Close(); f.remover.close() })
	return w, reads
}

// walReader must return the entries as written, whether they are read forwards, backwards, at
// random or concurrently, and whether or not they fit in smallFrameBytes.
func TestWALReaderReturnsEntriesAsWritten(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "wal")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}

	const n = 3000
	r := rand.New(rand.NewPCG(1, 2))
	w, _ := openCountingWAL(t, dir)
	want, large := make([][]byte, n+1), int64(0) // large counts the entries that may fall back to raft-wal
	var batch []*raft.Log
	for i := uint64(1); i <= n; i++ {
		size := r.IntN(smallFrameBytes - 100) // allow for encoding overhead
		switch r.IntN(100) {
		case 0:
			size = 256 << 10
		case 1, 2, 3:
			size = smallFrameBytes - 100 + r.IntN(200)
		}
		want[i] = bytes.Repeat([]byte{byte(i), byte(i >> 8)}, size/2)
		if size >= smallFrameBytes-100 {
			large++
		}

		batch = append(batch, &raft.Log{Index: i, Term: 1, Data: want[i]})
		if len(batch) < 20 {
			continue
		}
		if err := w.StoreLogs(batch); err != nil {
			t.Fatal(err)
		}
		batch = nil
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}

	w, reads := openCountingWAL(t, dir)
	check := func(i uint64) error {
		var l raft.Log
		if err := w.GetLog(i, &l); err != nil {
			return fmt.Errorf("GetLog(%d): %w", i, err)
		}
		if l.Index != i {
			return fmt.Errorf("GetLog(%d) returned entry %d", i, l.Index)
		}
		if !bytes.Equal(l.Data, want[i]) {
			return fmt.Errorf("GetLog(%d) returned the wrong data (got %d bytes, want %d)", i, len(l.Data), len(want[i]))
		}
		return nil
	}

	for i := uint64(1); i <= n; i++ {
		if err := check(i); err != nil {
			t.Fatal(err)
		}
	}
	if got := reads.Load(); got > large {
		t.Errorf("%d reads fell back to the raft-wal library's reader, want at most %d (one per large entry)", got, large)
	}
	if got := len(globFiles(t, dir, "*.wal")); got < 4 {
		t.Errorf("log has %d segments, want at least 4", got)
	}
	if err := w.GetLog(n+1, new(raft.Log)); err != raft.ErrLogNotFound {
		t.Errorf("GetLog past the last entry = %v, want %v", err, raft.ErrLogNotFound)
	}

	var readers sync.WaitGroup
	for g := range 4 {
		readers.Go(func() {
			r := rand.New(rand.NewPCG(3, uint64(g)))
			for i := range uint64(n / 5) {
				index := n - i
				if g > 0 {
					index = 1 + r.Uint64N(n)
				}
				if err := check(index); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	readers.Wait()
}
