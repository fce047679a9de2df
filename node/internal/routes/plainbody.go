package routes

import (
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/valyala/fasthttp"
)

// requestBody is the body of a request to an ordinary route. The handler can read it in any
// goroutine until the response has ended.
type requestBody struct {
	exchange *httpserver.Exchange // belongs to another request once end has been called
	limit    int                  // in bytes
	reads    deadline
	isClosed atomic.Bool

	mu   sync.Mutex // locked during a Read
	from io.Reader
}

func newRequestBody(x *httpserver.Exchange, limit int) *requestBody {
	return &requestBody{exchange: x, limit: limit, from: x.Stream(), reads: deadline{interrupt: x.AbortBody}}
}

func (b *requestBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isClosed.Load() {
		return 0, http.ErrBodyReadAfterClose
	}
	n, err := b.reads.during(func() (int, error) { return b.from.Read(p) })
	if errors.Is(err, fasthttp.ErrBodyTooLarge) {
		err = &http.MaxBytesError{Limit: int64(b.limit)}
	}
	return n, err
}

func (b *requestBody) Close() error {
	b.isClosed.Store(true)
	return nil
}

// end returns the body to the server. It interrupts a Read that waits for the client.
func (b *requestBody) end() {
	b.isClosed.Store(true)
	if !b.mu.TryLock() {
		b.exchange.AbortBody()
		b.mu.Lock()
	}
	b.mu.Unlock()
}

// deadline interrupts the reads or the writes of a handler. As with a socket, a deadline that passes
// between two operations has no effect if it is moved before the next one.
type deadline struct {
	interrupt func() // makes the current operation fail, and all later ones; it must not block

	mu       sync.Mutex
	at       time.Time // zero: there is no deadline
	isActive bool      // an operation is in progress
	timer    *time.Timer
}

// set changes the deadline, also for an operation in progress. Any goroutine may call it.
func (d *deadline) set(t time.Time) { d.update(func() { d.at = t }) }

// during runs an operation. interrupt is not called at any other time.
func (d *deadline) during(operation func() (int, error)) (int, error) {
	d.update(func() { d.isActive = true })
	defer d.update(func() { d.isActive = false })
	return operation()
}

// update calls change with the lock held. Then it interrupts the operation, or sets the timer.
func (d *deadline) update(change func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	change()
	if d.timer != nil {
		d.timer.Stop()
	}
	if !d.isActive || d.at.IsZero() {
		return
	}
	if left := time.Until(d.at); left > 0 {
		d.timer = time.AfterFunc(left, func() { d.update(func() {}) })
	} else {
		d.interrupt()
	}
}
