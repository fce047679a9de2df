package access

import "sync"

// A guard watches over a request that stays open after it has been authorized.
type guard struct {
	sum    hash
	allows func(*Token) bool
	end    func()
}

type guards struct {
	mu   sync.Mutex
	open map[*guard]bool
}

// Guard calls end, at most once, if token is revoked, expires or changes so that allows returns false.
// Neither function may block. The caller must call release when its request is over; once that has
// returned, end is not called.
func (t *Tokens) Guard(token *Token, allows func(*Token) bool, end func()) (release func()) {
	if t == nil {
		return func() {}
	}

	g := &guard{sum: token.sum, allows: allows, end: end}
	t.guards.mu.Lock()
	defer t.guards.mu.Unlock()
	if t.guards.open == nil {
		t.guards.open = make(map[*guard]bool)
	}
	t.guards.open[g] = true

	return func() {
		t.guards.mu.Lock()
		defer t.guards.mu.Unlock()
		delete(t.guards.open, g)
	}
}

// enforceGuards ends the open requests that the current tokens don't allow.
func (t *Tokens) enforceGuards() {
	t.guards.mu.Lock()
	defer t.guards.mu.Unlock()

	for g := range t.guards.open {
		if !g.allows(t.current(g.sum)) {
			delete(t.guards.open, g)
			g.end()
		}
	}
}
