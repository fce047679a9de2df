// Package mux implements both ends of a connection that carries many concurrent requests from a
// balancer to a node. Each request travels in a frame (see package protocol), and one system call
// sends many frames. See DESIGN.md for details.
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
	// maxWaiting is how many bytes may wait to be sent before makeRoom blocks.
	maxWaiting = 128 << 10
	// maxKeptBuffer is the largest buffer that is kept for reuse.
	maxKeptBuffer = 256 << 10
	// maxWrite is how many bytes share one timeout. So the deadline moves while bytes flow.
	maxWrite = 128 << 10
	// maxCallerRounds is how often a request empties the queue before it hands that work over. On a
	// busy mux, the queue may never stay empty, and the request has its own response to return.
	maxCallerRounds = 8
)

// writer sends the frames of several goroutines over one connection. If that fails, it closes the
// connection, so that the goroutine that reads it notices.
type writer struct {
	conn    net.Conn
	timeout time.Duration // for each write

	mu        sync.Mutex
	waiting   []byte // frames that have not been sent
	spare     []byte // memory for the next value of waiting
	isSending bool
	taken     sync.Cond // the goroutine that sends has emptied waiting
}

func newWriter(c net.Conn, timeout time.Duration) *writer {
	w := &writer{conn: c, timeout: timeout}
	w.taken.L = &w.mu
	return w
}

// makeRoom blocks while many frames wait, so that a peer that reads nothing cannot fill the memory.
func (w *writer) makeRoom() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.waiting) > maxWaiting {
		if w.isSending {
			w.taken.Wait()
		} else {
			w.sendAll(math.MaxInt)
		}
	}
}

// add adds a frame to those that flush sends.
func (w *writer) add(stream uint32, message []byte) {
	w.mu.Lock()
	w.waiting = protocol.AppendFrame(w.waiting, stream, message)
	w.mu.Unlock()
}

// flush sends all frames. If another goroutine is sending, flush returns immediately, and that
// goroutine sends them. After maxRounds, flush leaves the rest to a new goroutine.
func (w *writer) flush(maxRounds int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isSending {
		w.sendAll(maxRounds)
	}
}

// sendAll is flush for a caller that holds the lock, which sendAll releases during each write.
func (w *writer) sendAll(maxRounds int) {
	w.isSending = true
	w.mu.Unlock()
	// Goroutines that are ready to run can add their frames to the same system call.
	runtime.Gosched()
	w.mu.Lock()
	for round := 0; len(w.waiting) > 0; round++ {
		if round == maxRounds {
			go w.flush(math.MaxInt) // exits when the queue is empty; a failed write empties it too
			break
		}
		frames := w.waiting
		w.waiting = w.spare[:0]
		w.spare = nil
		w.taken.Broadcast()
		w.mu.Unlock()
		w.send(frames)
		w.mu.Lock()
		if cap(frames) <= maxKeptBuffer {
			w.spare = frames
		}
	}
	w.isSending = false
}

func (w *writer) send(frames []byte) {
	for part := range slices.Chunk(frames, maxWrite) {
		_ = w.conn.SetWriteDeadline(time.Now().Add(w.timeout)) // if this fails, so does Write
		if _, err := w.conn.Write(part); err != nil {
			_ = w.conn.Close()
			return
		}
	}
}
