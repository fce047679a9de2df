package raftlog

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"
)

func TestReleaseSpaceDoesNotDisturbReadsOrWrites(t *testing.T) {
	t.Parallel()
	log := openLog(t, openDir(t))
	var oldest atomic.Uint64
	var done atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer done.Store(true)

	repeat := func(name string, f func() error) {
		wg.Go(func() {
			for !done.Load() && !t.Failed() {
				if err := f(); err != nil && !errors.Is(err, raft.ErrLogNotFound) {
					t.Errorf("%s: %v", name, err)
				}
			}
		})
	}
	repeat("ReleaseSpace", log.ReleaseSpace)
	for range 4 {
		repeat("GetLog", func() error { return log.GetLog(oldest.Load(), new(raft.Log)) })
	}

	for index := uint64(1); index <= 30; index++ {
		must(t, log.StoreLog(&raft.Log{Index: index, Data: make([]byte, 1<<20)}))
		must(t, log.DeleteRange(0, index-1))
		must(t, log.GetLog(index, new(raft.Log)))
		oldest.Store(index)
	}
}

// A call that was abandoned at shutdown must not touch a file that the next run is writing to.
func TestReleaseSpaceFailsAfterClose(t *testing.T) {
	t.Parallel()
	log := openLog(t, openDir(t))
	must(t, log.Close())

	if err := log.ReleaseSpace(); !errors.Is(err, os.ErrClosed) {
		t.Errorf("ReleaseSpace returned %v, want %v", err, os.ErrClosed)
	}
}
