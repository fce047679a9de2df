package harness

import (
	"bytes"
	"errors"
	"sync"
	"syscall"
)

// Until polls is until it returns true.
func Until(t T, what string, is func() bool) {
	t.Helper()
	Eventually(t, what, func() error {
		if is() {
			return nil
		}
		return errors.New("not yet")
	})
}

// Lives reports whether any thread of a process is left. The first thread of a process that exits
// may become a zombie while others still hold its sockets and locks.
func Lives(pid int) bool {
	return pid != 0 && syscall.Kill(pid, 0) == nil && !exited(pid)
}

// Buffer collects the output of a process. It may be read while the process writes.
type Buffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

// Write appends p.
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
