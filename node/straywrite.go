package node

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
)

var errStrayWrite = fmt.Errorf("%w: %w: a write was made to a Tx that had already ended; "+
	"the node's log has the file and line", ErrNotApplied, ErrInvalid)

// strayWrites remembers which goroutines recently wrote to a finished Tx, so that the handler or
// transaction that lost the write can be failed when it returns. The write itself cannot panic: a
// router might swallow the panic, and in any other goroutine it would crash the node.
//
// Identifying a goroutine is slow, so it is only done after such a write.
type strayWrites struct {
	count atomic.Uint64

	mu     sync.Mutex
	recent [1024]goroutine // a ring, indexed by count
}

// record notes a write by the calling goroutine.
func (s *strayWrites) record() {
	g := currentGoroutine()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recent[(s.count.Add(1)-1)%uint64(len(s.recent))] = g
}

// since reports whether the calling goroutine, or one that it started, has made a stray write since
// s.count had the value start.
func (s *strayWrites) since(start uint64) (byCaller, byChild bool) {
	if s.count.Load() == start {
		return false, false
	}

	caller := currentGoroutine().id
	s.mu.Lock()
	defer s.mu.Unlock()
	size := uint64(len(s.recent))
	for i := range min(s.count.Load()-start, size) {
		g := s.recent[(start+i)%size]
		byCaller = byCaller || g.id == caller
		byChild = byChild || g.parent == caller
	}
	return byCaller, byChild
}

// guardHandler calls a request's handler, and then panics if it made a stray write. The route recovers
// and fails the request.
func (s *strayWrites) guardHandler(handler func()) {
	start := s.count.Load()
	handler()
	if byCaller, byChild := s.since(start); byCaller || byChild {
		panic(errStrayWrite)
	}
}

// guardMiddleware adds to a route's middleware so that a stray write in it panics before the handler
// can run. Later ones are only logged, since the response may already be committed.
func (s *strayWrites) guardMiddleware(middleware []func(http.Handler) http.Handler) []func(http.Handler) http.Handler {
	if len(middleware) == 0 {
		return nil
	}

	type startKey struct{}
	outermost := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			*r = *r.WithContext(context.WithValue(r.Context(), startKey{}, s.count.Load()))
			next.ServeHTTP(w, r)
		})
	}
	innermost := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if start, ok := r.Context().Value(startKey{}).(uint64); ok {
				if byCaller, byChild := s.since(start); byCaller || byChild {
					panic(errStrayWrite)
				}
			}
			next.ServeHTTP(w, r)
		})
	}
	return append(slices.Insert(slices.Clone(middleware), 0, outermost), innermost)
}

// guardTx calls a transaction's function, and fails if it made a stray write. It ignores the caller's
// child goroutines, which may have nothing to do with the transaction.
func (s *strayWrites) guardTx(f func(*Tx) error, tx *Tx) error {
	start := s.count.Load()
	err := f(tx)
	if byCaller, _ := s.since(start); byCaller {
		return errStrayWrite
	}
	return err
}

// A goroutine holds the IDs of a goroutine and of the one that started it, if any.
type goroutine struct{ id, parent string }

var stackTraceIDs = regexp.MustCompile(`(?s)^goroutine (\d+) (?:.*?\ncreated by \S+ in goroutine (\d+))?`)

func currentGoroutine() goroutine {
	ids := stackTraceIDs.FindSubmatch(debug.Stack())
	if ids == nil {
		return goroutine{}
	}
	return goroutine{id: string(ids[1]), parent: string(ids[2])}
}
