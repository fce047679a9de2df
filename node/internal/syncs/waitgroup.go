package syncs

import "sync"

// WaitGroup is a sync.WaitGroup that starts no more goroutines once Wait has been called. Without that
// rule, a read or a connection that arrives during Close could start a goroutine after Close
// returned.
type WaitGroup struct {
	mu     sync.Mutex
	closed bool
	wg     sync.WaitGroup
}

// Go runs f on a new goroutine and reports whether it did so: after a call of Wait, f is not run.
func (g *WaitGroup) Go(f func()) (started bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.closed {
		g.wg.Go(f)
	}
	return !g.closed
}

// Wait prevents new goroutines, and blocks until those that Go has started have returned.
func (g *WaitGroup) Wait() {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.wg.Wait()
}
