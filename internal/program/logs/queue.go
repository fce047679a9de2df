// Package logs keeps logging from harming a program: a Queue never waits for the reader of a log,
// and Summarise replaces a message that repeats by a count.
package logs

import (
	"bytes"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
)

const (
	// queueBytes is how much may wait for the reader: about 15,000 lines of an access log.
	queueBytes = 4 << 20
	// ExitTimeout is how long an exiting program waits for the reader of a log.
	ExitTimeout = 2 * time.Second
)

// Queue writes lines in the background, so that a full pipe or a stalled disk never blocks a caller.
// It has a goroutine only while lines wait.
type Queue struct {
	To io.Writer
	// Log receives a message when lines are dropped. If it writes to this queue, it must be from
	// Summarise: otherwise, a write that fails would cause the next one forever.
	Log *zap.Logger

	lost    atomic.Int64
	mu      sync.Mutex
	waiting []byte
	done    chan struct{} // closed when the goroutine exits; nil if none is running
}

// Write adds whole lines to the queue, and never fails. A full queue drops its old lines and not
// the new ones, because the last lines explain why a program exited.
func (q *Queue) Write(lines []byte) (int, error) {
	var old []byte
	q.mu.Lock()
	if len(q.waiting) > queueBytes {
		old = q.waiting
		q.waiting = nil
	}
	q.waiting = append(q.waiting, lines...)
	if q.done == nil {
		q.done = make(chan struct{})
		go q.run()
	}
	q.mu.Unlock()
	q.drop(old, nil)
	return len(lines), nil
}

// run writes until the queue is empty.
func (q *Queue) run() {
	for lines := q.take(); lines != nil; lines = q.take() {
		n, err := q.To.Write(lines)
		q.drop(lines[n:], err)
	}
}

// take removes the waiting lines. If it returns nil, the goroutine must exit.
func (q *Queue) take() []byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	lines := q.waiting
	q.waiting = nil
	if lines == nil {
		close(q.done)
		q.done = nil
	}
	return lines
}

func (q *Queue) drop(lines []byte, err error) {
	if len(lines) > 0 {
		total := q.lost.Add(int64(bytes.Count(lines, []byte("\n"))))
		q.Log.Error("log lines were dropped; check the log's reader or its disk",
			zap.Int64("total", total), zap.Error(err))
	}
}

// Sync waits until all lines are written, but not longer than ExitTimeout. It never fails.
func (q *Queue) Sync() error {
	q.mu.Lock()
	done := q.done
	q.mu.Unlock()
	if done != nil {
		select {
		case <-done:
		case <-time.After(ExitTimeout):
		}
	}
	return nil
}
