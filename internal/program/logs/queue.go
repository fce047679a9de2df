// Package logs protects a process from its own logging. Queue keeps a slow log destination from
// blocking callers, and Summarise collapses repeated messages into a count.
package logs

import (
	"bytes"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/program/redact"
	"go.uber.org/zap"
)

const (
	// maxQueueBytes limits the backlog. It is enough for about 15,000 access log lines.
	maxQueueBytes = 4 << 20
	// ExitTimeout is how long to wait for logs to be flushed at exit.
	ExitTimeout = 2 * time.Second
)

// Queue writes lines asynchronously, so that a full pipe or a stalled disk never blocks the caller.
// Its goroutine only runs while there are lines to write. It removes any credentials from them.
type Queue struct {
	To io.Writer
	// Log is used to report dropped lines. If it writes to this queue, it must be wrapped with
	// Summarise, or each failed write would trigger another.
	Log *zap.Logger

	dropped atomic.Int64
	mu      sync.Mutex
	pending []byte
	done    chan struct{} // closed when the goroutine exits; nil if none is running
}

// Write enqueues one or more complete lines and never fails. When the queue is full, it drops the
// backlog rather than the new lines, since the last lines are the ones that explain why a process
// exited.
func (q *Queue) Write(lines []byte) (int, error) {
	var old []byte
	q.mu.Lock()
	if len(q.pending) > maxQueueBytes {
		old = q.pending
		q.pending = nil
	}
	q.pending = append(q.pending, lines...)
	if q.done == nil {
		q.done = make(chan struct{})
		go q.run()
	}
	q.mu.Unlock()

	q.drop(old, nil)
	return len(lines), nil
}

// run drains the queue.
func (q *Queue) run() {
	for lines := q.take(); lines != nil; lines = q.take() {
		lines = redact.Bytes(lines)
		n, err := q.To.Write(lines)
		q.drop(lines[n:], err)
	}
}

// take removes and returns the pending lines. If it returns nil, the calling goroutine must exit.
func (q *Queue) take() []byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	lines := q.pending
	q.pending = nil
	if lines == nil {
		close(q.done)
		q.done = nil
	}
	return lines
}

func (q *Queue) drop(lines []byte, err error) {
	if len(lines) > 0 {
		total := q.dropped.Add(int64(bytes.Count(lines, []byte("\n"))))
		q.Log.Error("log lines were dropped; check the log's reader or its disk",
			zap.Int64("total", total), zap.Error(err))
	}
}

// Sync waits up to ExitTimeout for the queue to drain. It always returns nil.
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
