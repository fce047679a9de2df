package storage

import (
	"errors"
	"math"
	"sync"

	"github.com/hashicorp/raft"
)

// writeBehind holds the entries that a leader has sent to its followers, but not yet written to its
// own disk. Writing and sending in parallel means that a write waits for one fsync instead of two
// in a row (section 10.2.1 of Ongaro's thesis).
//
// raft counts the leader's copy of an entry as soon as StoreLogs returns, which is too early here.
// But with two or more voters, the leader's copy alone commits nothing: raft also needs the
// response of another voter. AwaitDurable holds such responses back until the leader's disk has the
// entries. Committed entries are therefore on the disks of a majority, as usual.
//
// If the leader crashes before it has written an entry, the entry has not been acknowledged to any
// client. A restarted leader never leads in the same term again. So no other entry can have the
// index and term of the lost one.
type writeBehind struct {
	mu        sync.Mutex
	logs      []*raft.Log   // not on disk yet; consecutive, oldest first
	err       error         // why a write failed; logs then keeps its entries, and accepts no more
	changed   chan struct{} // closed after the next write; nil if no await waits for it
	isWriting bool          // a goroutine is running run
	wg        sync.WaitGroup
}

// errNotDurable is returned by await if the caller gave up before the entries were on disk.
var errNotDurable = errors.New("not on this node's disk yet")

// add queues logs, and calls write with them in the background. If an earlier write has failed, add
// returns its error. Only raft's main loop calls add.
func (b *writeBehind) add(logs []*raft.Log, write func([]*raft.Log) error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err != nil {
		return b.err
	}
	b.logs = append(b.logs, logs...)
	if !b.isWriting {
		b.isWriting = true
		b.wg.Go(func() { b.run(write) })
	}
	return nil
}

// run writes the queued entries, and returns when none is left. Entries that arrive during a write
// share the next one.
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
			b.logs = nil // frees the written entries
		}
		if b.changed != nil {
			close(b.changed)
			b.changed = nil
		}
	}
	b.isWriting = false
}

// await blocks until all queued entries up to index are on disk. It returns an error if writing
// them fails, or if cancel is closed first.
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

// flush blocks until all queued entries are on disk, or writing them has failed.
func (b *writeBehind) flush() error { return b.await(math.MaxUint64, nil) }

// get returns the entry at index if it is queued, or else nil.
func (b *writeBehind) get(index uint64) *raft.Log {
	b.mu.Lock()
	defer b.mu.Unlock()
	return entryIn(b.logs, index)
}

// entryIn returns the entry at index, or nil if logs, which must be consecutive, does not have it.
func entryIn(logs []*raft.Log, index uint64) *raft.Log {
	if len(logs) == 0 || index < logs[0].Index || index-logs[0].Index >= uint64(len(logs)) {
		return nil
	}
	return logs[index-logs[0].Index]
}

// bounds returns the indexes of the first and last queued entries, or zeros if there is none.
func (b *writeBehind) bounds() (first, last uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.logs) == 0 {
		return 0, 0
	}
	return b.logs[0].Index, b.logs[len(b.logs)-1].Index
}

// mayWriteBehind reports whether raft may send logs to the followers before they are on this node's
// disk. That requires a leader, and a second voter whose response is needed to commit them.
// Configuration changes are written first, because they can make the leader the only voter. Only
// raft's main loop may call mayWriteBehind, since only that goroutine makes the node leader.
func mayWriteBehind(r *raft.Raft, logs []*raft.Log) bool {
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

// AwaitDurable blocks until this node's disk has all entries that the response resp to req
// acknowledges. raft must not see the response earlier, because it has already counted this node's
// copy; see writeBehind. AwaitDurable returns an error if cancel is closed first.
func (s *Store) AwaitDurable(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, cancel <-chan struct{}) error {
	if n := len(req.Entries); n > 0 && resp.Success && !losesWrites() {
		return s.behind.await(req.Entries[n-1].Index, cancel)
	}
	return nil
}

// FirstIndex implements raft.LogStore.
func (s *Store) FirstIndex() (uint64, error) {
	queued, _ := s.behind.bounds() // read this first: the entries can reach the disk at any time
	first, err := s.logDisk.FirstIndex()
	if first == 0 && err == nil {
		first = queued
	}
	return first, err
}

// LastIndex implements raft.LogStore.
func (s *Store) LastIndex() (uint64, error) {
	_, queued := s.behind.bounds()
	last, err := s.logDisk.LastIndex()
	return max(last, queued), err
}
