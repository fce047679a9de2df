package storage

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// writeBehind queues entries that the leader is replicating but has not yet written to its own
// disk. Writing and replicating in parallel means that a client waits for one fsync rather than two
// in sequence (Ongaro's thesis, section 10.2.1).
//
// raft counts the leader's copy of an entry as soon as StoreLogs returns, which is too early for a
// queued entry. With two or more voters, however, nothing commits without a response from another
// voter, and AwaitDurable delays those responses until the entries are on the leader's disk. A
// committed entry is therefore still on a majority of disks.
//
// If the leader crashes before writing an entry, no client has been told that it succeeded. A
// restarted node never becomes leader again in the same term, so the lost entry's index and term
// cannot be reused.
type writeBehind struct {
	mu      sync.Mutex
	logs    []*raft.Log   // consecutive unwritten entries, oldest first
	err     error         // sticky write error; once set, logs no longer changes
	changed chan struct{} // closed after the next write; nil if there are no waiters
	running bool          // whether the run goroutine is active
	wg      sync.WaitGroup
}

// errNotDurable is returned by await if it is cancelled before the entries reach the disk.
var errNotDurable = errors.New("not on this node's disk yet")

// maxNoopDelay is how long a new leader's no-op entry waits for the command that starts its term.
// That command follows at once, and the leader cannot serve anything until both are on disk, so they
// should share an append. With two, the leader's disk would also seem to be half as fast as it is.
const maxNoopDelay = 10 * time.Millisecond

// add queues logs to be passed to write in the background. If an earlier write failed, it returns
// that error instead. It is only called from raft's main loop.
func (b *writeBehind) add(logs []*raft.Log, write func([]*raft.Log) error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err != nil {
		return b.err
	}

	b.logs = append(b.logs, logs...)
	if len(b.logs) == 1 && b.logs[0].Type == raft.LogNoop {
		time.AfterFunc(maxNoopDelay, func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.start(write)
		})
		return nil
	}

	b.start(write)
	return nil
}

// start starts the run goroutine if it is needed. The caller must hold b.mu.
func (b *writeBehind) start(write func([]*raft.Log) error) {
	if b.running || len(b.logs) == 0 || b.err != nil {
		return
	}
	b.running = true
	b.wg.Go(func() { b.run(write) })
}

// run writes entries until the queue is empty or a write fails. Entries that arrive during a write
// are batched into the next one.
func (b *writeBehind) run(write func([]*raft.Log) error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for len(b.logs) > 0 && b.err == nil {
		logs := b.logs
		b.mu.Unlock()
		err := write(logs)
		b.mu.Lock()

		b.err = err
		if err == nil {
			b.logs = b.logs[len(logs):]
		}
		if len(b.logs) == 0 {
			b.logs = nil // release the backing array
		}

		if b.changed != nil {
			close(b.changed)
			b.changed = nil
		}
	}
	b.running = false
}

// await blocks until all queued entries up to index are on disk. It returns an error if the write
// fails or cancel is closed first.
func (b *writeBehind) await(index uint64, cancel <-chan struct{}) error {
	for {
		b.mu.Lock()
		if b.err != nil || len(b.logs) == 0 || b.logs[0].Index > index {
			defer b.mu.Unlock()
			return b.err
		}
		if b.changed == nil {
			b.changed = make(chan struct{})
		}
		changed := b.changed
		b.mu.Unlock()

		select {
		case <-changed:
		case <-cancel:
			return errNotDurable
		}
	}
}

// flush blocks until all queued entries are on disk or a write fails.
func (b *writeBehind) flush() error { return b.await(math.MaxUint64, nil) }

// get returns the entry at index, or nil if it is not queued.
func (b *writeBehind) get(index uint64) *raft.Log {
	b.mu.Lock()
	defer b.mu.Unlock()
	return findEntry(b.logs, index)
}

// findEntry returns the entry with the given index, or nil if it is not in logs. The entries must
// be consecutive.
func findEntry(logs []*raft.Log, index uint64) *raft.Log {
	if len(logs) == 0 || index < logs[0].Index || index-logs[0].Index >= uint64(len(logs)) {
		return nil
	}
	return logs[index-logs[0].Index]
}

// bounds returns the first and last queued indexes, or zeros if the queue is empty.
func (b *writeBehind) bounds() (first, last uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.logs) == 0 {
		return 0, 0
	}
	return b.logs[0].Index, b.logs[len(b.logs)-1].Index
}

// canWriteBehind reports whether logs can be replicated before they are on the local disk. This
// node must be the leader, and there must be another voter whose response is needed to commit them.
// Configuration changes never qualify, because they could make the leader the only voter.
//
// It must only be called from raft's main loop, the only goroutine that can make this node the
// leader.
func canWriteBehind(r *raft.Raft, logs []*raft.Log) bool {
	if r == nil || r.State() != raft.Leader {
		return false
	}
	for _, l := range logs {
		if l.Type == raft.LogConfiguration {
			return false
		}
	}

	return countVoters(r.GetConfiguration().Configuration()) > 1
}

// AwaitDurable blocks until the entries acknowledged by resp are on the local disk. raft must not
// see the response before then, because it has already counted the local copy; see writeBehind. It
// returns an error if cancel is closed first.
func (s *Store) AwaitDurable(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, cancel <-chan struct{}) error {
	if n := len(req.Entries); n > 0 && resp.Success && !losesWrites() {
		return s.queue.await(req.Entries[n-1].Index, cancel)
	}
	return nil
}

// AwaitWrites blocks until all queued entries are on the local disk, a write fails or the timeout
// expires.
func (s *Store) AwaitWrites(timeout time.Duration) {
	_, last := s.queue.bounds()
	if last == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_ = s.queue.await(last, ctx.Done()) // a failed write stops the node by itself
}

// FirstIndex implements raft.LogStore.
func (s *Store) FirstIndex() (uint64, error) {
	queued, _ := s.queue.bounds() // check the queue first, since entries can move to disk at any time
	first, err := s.logDisk.FirstIndex()
	s.stopIfDamaged(err)
	if first == 0 && err == nil {
		first = queued
	}
	return first, err
}

// LastIndex implements raft.LogStore.
func (s *Store) LastIndex() (uint64, error) {
	_, queued := s.queue.bounds()
	last, err := s.logDisk.LastIndex()
	s.stopIfDamaged(err)
	return max(last, queued), err
}
