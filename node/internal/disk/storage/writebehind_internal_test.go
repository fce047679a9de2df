package storage

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// Entries added during a write should be batched into the next one. Until they are on disk, get
// returns them and await blocks. Nothing more is written after a failure.
func TestBackgroundLogWritesAreBatchedAndStopOnFailure(t *testing.T) {
	t.Parallel()
	var b writeBehind
	results, writes := make(chan error), make(chan int, 8)
	write := func(logs []*raft.Log) error {
		writes <- len(logs)
		return <-results
	}
	add := func(index uint64) {
		t.Helper()
		if err := b.add([]*raft.Log{{Index: index, Term: 1}}, write); err != nil {
			t.Fatal(err)
		}
	}
	await := func(index uint64) chan error {
		done := make(chan error, 1)
		go func() { done <- b.await(index, t.Context().Done()) }()
		return done
	}

	add(5)
	if n := <-writes; n != 1 {
		t.Fatalf("the first disk write has %d entries, want 1", n)
	}
	add(6)
	add(7)
	for index, queued := range map[uint64]bool{4: false, 5: true, 6: true, 7: true, 8: false} {
		got := b.get(index)
		if (got != nil) != queued {
			t.Errorf("entry %d is queued for writing = %v, want %v", index, got != nil, queued)
		}
		if got != nil && got.Index != index {
			t.Errorf("looking up queued entry %d returned entry %d", index, got.Index)
		}
	}
	if first, last := b.bounds(); first != 5 || last != 7 {
		t.Errorf("first and last index in the write queue = %d, %d; want 5, 7", first, last)
	}
	if err := <-await(4); err != nil {
		t.Errorf("waiting for an entry that is already on disk returned %v, want nil", err)
	}

	five, seven := await(5), await(7)
	results <- nil
	if err := <-five; err != nil {
		t.Errorf("waiting for entry 5 after the first write returned %v, want nil", err)
	}
	if n := <-writes; n != 2 {
		t.Errorf("the second disk write has %d entries, want 2", n)
	}
	select {
	case err := <-seven:
		t.Errorf("waiting for entry 7 returned %v before it was on disk", err)
	default:
	}

	errBroken := errors.New("broken")
	results <- errBroken
	if err := <-seven; !errors.Is(err, errBroken) {
		t.Errorf("after a disk write failed, waiting for entry 7 returned %v, want %v", err, errBroken)
	}
	if err := b.add([]*raft.Log{{Index: 8, Term: 1}}, write); !errors.Is(err, errBroken) {
		t.Errorf("after a disk write failed, queueing an entry returned %v, want %v", err, errBroken)
	}
	if err := b.flush(); !errors.Is(err, errBroken) {
		t.Errorf("after a disk write failed, flushing the queue returned %v, want %v", err, errBroken)
	}
	b.wg.Wait()
	if len(writes) != 0 {
		t.Error("entries were written after the failed write")
	}
}

// AwaitDurable should delay a successful append response until the entries are on the local disk,
// but let rejections and heartbeats through.
func TestAppendEntriesResponsesWaitForLocalDiskWrite(t *testing.T) {
	t.Parallel()
	var s Store
	disk, cancel := make(chan error), make(chan struct{})
	logs := []*raft.Log{{Index: 2, Term: 1}}
	if err := s.queue.add(logs, func([]*raft.Log) error { return <-disk }); err != nil {
		t.Fatal(err)
	}

	req := &raft.AppendEntriesRequest{Entries: logs}
	if err := s.AwaitDurable(req, new(raft.AppendEntriesResponse), cancel); err != nil {
		t.Errorf("AwaitDurable for a rejected append = %v, want nil", err)
	}
	if err := s.AwaitDurable(new(raft.AppendEntriesRequest), &raft.AppendEntriesResponse{Success: true}, cancel); err != nil {
		t.Errorf("AwaitDurable for a heartbeat = %v, want nil", err)
	}

	close(cancel)
	if err := s.AwaitDurable(req, &raft.AppendEntriesResponse{Success: true}, cancel); !errors.Is(err, errNotDurable) {
		t.Errorf("AwaitDurable before the write finished = %v, want %v", err, errNotDurable)
	}

	disk <- nil
	if err := s.AwaitDurable(req, &raft.AppendEntriesResponse{Success: true}, nil); err != nil {
		t.Errorf("AwaitDurable after the write finished = %v, want nil", err)
	}
}

// A configuration change is written directly, but must not overtake entries that are still queued.
func TestDirectAppendWaitsForQueuedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openTestStore(t, t.TempDir())
		must(t, s.StoreLogs(entries(1, 1)))
		var written atomic.Bool
		must(t, s.queue.add(entries(2, 2), func(logs []*raft.Log) error {
			time.Sleep(time.Millisecond)
			defer written.Store(true)
			return s.logDisk.StoreLogs(logs)
		}))

		must(t, s.StoreLogs(entries(3, 3)))

		if !written.Load() {
			t.Error("a direct append finished before the queued entry was written")
		}
	})
}

// raft acknowledges no writes while it stores a configuration change, so on a slow disk the change
// must not wait for more appends than necessary.
func TestDirectAppendSharesWriteWithQueuedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const appendTime = time.Second
		s := openTestStore(t, t.TempDir(), func(c *Config) {
			c.BeforeWrite = func(int) error { time.Sleep(appendTime); return nil }
		})
		must(t, s.queue.add(entries(1, 1), s.logDisk.StoreLogs))
		synctest.Wait() // for the first append to begin
		must(t, s.queue.add(entries(2, 2), s.logDisk.StoreLogs))

		start := time.Now()
		must(t, s.StoreLogs(entries(3, 3)))

		if took, want := time.Since(start), 2*appendTime; took != want {
			t.Errorf("StoreLogs took %v, want %v", took, want)
		}
	})
}

func TestNoopEntryWaitsBrieflyToShareWrite(t *testing.T) {
	noop := &raft.Log{Index: 1, Type: raft.LogNoop}
	command := &raft.Log{Index: 2, Type: raft.LogCommand}
	for name, logs := range map[string][]*raft.Log{"alone": {noop}, "followed by a command": {noop, command}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var b writeBehind
				var sizes []int
				write := func(logs []*raft.Log) error {
					sizes = append(sizes, len(logs))
					return nil
				}

				for _, l := range logs {
					must(t, b.add([]*raft.Log{l}, write))
					synctest.Wait()
				}
				must(t, b.flush())

				if want := []int{len(logs)}; !slices.Equal(sizes, want) {
					t.Errorf("entries per disk write = %v, want %v", sizes, want)
				}
			})
		})
	}
}
