package upstream

import (
	"errors"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// A disk is a log store and a stable store. Like raft-boltdb, it allows gaps in the log, and it
// writes terms and votes one at a time, in the order in which they arrive.
type disk struct {
	*raft.InmemStore
	monotonic bool // forbid gaps

	logWrites, termWrites gate
	writer                chan struct{} // held during a term or vote write

	// If crashInVote is set, it is called instead of writing the candidate of the next vote.
	crashInVote atomic.Pointer[func()]
}

func newDisk() *disk {
	return &disk{InmemStore: raft.NewInmemStore(), writer: make(chan struct{}, 1)}
}

func (d *disk) IsMonotonic() bool { return d.monotonic }

func (d *disk) StoreLogs(entries []*raft.Log) error {
	d.logWrites.wait()
	return d.InmemStore.StoreLogs(entries)
}

func (d *disk) SetUint64(key []byte, value uint64) error {
	d.writer <- struct{}{}
	defer func() { <-d.writer }()

	d.termWrites.wait()
	return d.InmemStore.SetUint64(key, value)
}

func (d *disk) Set(key, value []byte) error {
	d.writer <- struct{}{}
	defer func() { <-d.writer }()

	if crash := d.crashInVote.Swap(nil); crash != nil {
		(*crash)()
		return errors.New("the process has died")
	}
	return d.InmemStore.Set(key, value)
}

// A gate stalls an operation for as long as a test wants. The zero value lets everything through.
type gate struct {
	unblocked atomic.Pointer[chan struct{}] // nil unless the gate is blocked
	waiters   atomic.Int32
}

func (g *gate) block() { g.unblocked.Store(new(make(chan struct{}))) }

func (g *gate) unblock() {
	if unblocked := g.unblocked.Swap(nil); unblocked != nil {
		close(*unblocked)
	}
}

// wait returns once the gate is not blocked.
func (g *gate) wait() {
	unblocked := g.unblocked.Load()
	if unblocked == nil {
		return
	}

	g.waiters.Add(1)
	defer g.waiters.Add(-1)
	<-*unblocked
}

func (g *gate) hasWaiters() bool { return g.waiters.Load() > 0 }
