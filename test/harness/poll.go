package harness

import (
	"bytes"
	"errors"
	"sync"
	"syscall"
	"time"
)

// Until is like Eventually but takes a boolean condition.
func Until(t T, what string, cond func() bool) {
	t.Helper()
	Eventually(t, what, func() error {
		if cond() {
			return nil
		}
		return errors.New("not yet")
	})
}

// Receive returns the next value from ch, or fails the test after WaitTimeout. It must be called
// from the test's goroutine.
func Receive[V any](t T, what string, ch <-chan V) (value V) {
	t.Helper()
	select {
	case value = <-ch:
	case <-time.After(WaitTimeout):
		t.Fatalf("waited %v for %s", WaitTimeout, what)
	}
	return value
}

// Alive reports whether a process has any threads left. While a process is exiting, its main thread
// can be a zombie even though other threads still hold its sockets and locks.
func Alive(pid int) bool {
	return pid != 0 && syscall.Kill(pid, 0) == nil && !exited(pid)
}

// A Buffer collects a process's output. It is safe for concurrent use.
type Buffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

// Write implements io.Writer.
func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

// String returns everything written so far.
func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}
