package syncs

import "sync"

// WaitGroup is like sync.WaitGroup, but refuses to start new goroutines once Wait has been called.
// This prevents a read or connection that arrives during shutdown from starting a goroutine that
// outlives Close.
type WaitGroup struct {
	mu     sync.Mutex
	closed bool
	wg     sync.WaitGroup
}

// Go runs f in a new goroutine and returns true. If Wait has already been called, it returns false
// without running f.
func (g *WaitGroup) Go(f func()) (started bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.closed {
		g.wg.Go(f)
	}
	return !g.closed
}

// Wait closes the group to new goroutines and waits for the running ones to return.
func (g *WaitGroup) Wait() {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.wg.Wait()
}
