// Package mux implements both ends of a connection that carries many concurrent requests from a
// balancer to a node. Each request travels in a frame (see package protocol), and one system call
// sends many frames. No request waits for a timer: one of the callers that have queued a frame sends
// the whole queue. docs/internals/balancer.md says which requests use a mux.
package mux

import (
	"math"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/protocol"
)

const (
	// maxQueuedBytes is the queue size above which waitForSpace blocks.
	maxQueuedBytes = 128 << 10
	// maxSpareBytes is the capacity of the largest buffer that is kept for reuse.
	maxSpareBytes = 256 << 10
	// maxWriteBytes limits the size of a single write, so that the deadline is extended as long as
	// data is flowing.
	maxWriteBytes = 128 << 10
	// maxCallerRounds is how many times a caller drains the queue before handing off to another
	// goroutine. On a busy mux the queue may never stay empty, and the caller has its own response
	// to return.
	maxCallerRounds = 8
)

// writer batches frames from many goroutines onto one connection. If a write fails, it closes the
// connection so that the reader notices.
type writer struct {
	conn    net.Conn
	timeout time.Duration // per write

	mu      sync.Mutex
	queue   []byte // frames waiting to be sent
	spare   []byte // buffer to reuse for the next queue
	sending bool
	drained sync.Cond // signalled when the sender empties the queue
}

func newWriter(c net.Conn, timeout time.Duration) *writer {
	w := &writer{conn: c, timeout: timeout}
	w.drained.L = &w.mu
	return w
}

// waitForSpace blocks while the queue is full, so that a peer that isn't reading cannot exhaust our
// memory.
func (w *writer) waitForSpace() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.queue) > maxQueuedBytes {
		if w.sending {
			w.drained.Wait()
		} else {
			w.flushLocked(math.MaxInt)
		}
	}
}

// enqueue queues a frame for the next flush.
func (w *writer) enqueue(stream uint32, message []byte) {
	w.mu.Lock()
	w.queue = protocol.AppendFrame(w.queue, stream, message)
	w.mu.Unlock()
}

// flush sends all queued frames, or returns immediately if another goroutine is already doing so.
// After draining the queue maxRounds times, it hands off to a new goroutine.
func (w *writer) flush(maxRounds int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.sending {
		w.flushLocked(maxRounds)
	}
}

// flushLocked implements flush. w.mu must be held, but is released during each write.
func (w *writer) flushLocked(maxRounds int) {
	w.sending = true
	w.mu.Unlock()
	// Yield so that other goroutines can add their frames to the same system call.
	runtime.Gosched()
	w.mu.Lock()

	for round := 0; len(w.queue) > 0; round++ {
		if round == maxRounds {
			go w.flush(math.MaxInt) // exits when the queue is empty; a failed write empties it too
			break
		}

		frames := w.queue
		w.queue = w.spare[:0]
		w.spare = nil
		w.drained.Broadcast()

		w.mu.Unlock()
		w.send(frames)
		w.mu.Lock()
		if cap(frames) <= maxSpareBytes {
			w.spare = frames
		}
	}
	w.sending = false
}

func (w *writer) send(frames []byte) {
	for chunk := range slices.Chunk(frames, maxWriteBytes) {
		_ = w.conn.SetWriteDeadline(time.Now().Add(w.timeout)) // Write will report any error
		if _, err := w.conn.Write(chunk); err != nil {
			_ = w.conn.Close()
			return
		}
	}
}
