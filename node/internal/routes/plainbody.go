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

// requestBody is the http.Request.Body for an ordinary route. It may be read from any goroutine
// until the response is complete.
type requestBody struct {
	exchange     *httpserver.Exchange // reused for another request after detach
	limit        int                  // maximum body size in bytes
	readDeadline deadline
	closed       atomic.Bool

	mu  sync.Mutex // held for the duration of Read
	src io.Reader
}

func newRequestBody(x *httpserver.Exchange, limit int) *requestBody {
	return &requestBody{exchange: x, limit: limit, src: x.Stream(), readDeadline: deadline{interrupt: x.AbortBody}}
}

func (b *requestBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed.Load() {
		return 0, http.ErrBodyReadAfterClose
	}

	n, err := b.readDeadline.do(func() (int, error) { return b.src.Read(p) })
	if errors.Is(err, fasthttp.ErrBodyTooLarge) {
		err = &http.MaxBytesError{Limit: int64(b.limit)}
	}
	return n, err
}

func (b *requestBody) Close() error {
	b.closed.Store(true)
	return nil
}

// detach hands the body back to the server, interrupting any Read that is blocked on the client.
func (b *requestBody) detach() {
	b.closed.Store(true)
	if !b.mu.TryLock() {
		b.exchange.AbortBody()
		b.mu.Lock()
	}
	b.mu.Unlock()
}

// A deadline interrupts a handler's reads or writes. As with a socket, a deadline that expires
// between operations is harmless as long as it is extended before the next one.
type deadline struct {
	// interrupt fails the current operation and all future ones. It must not block. It is set by
	// newRequestBody for reads and by startStream for writes.
	interrupt func()

	mu     sync.Mutex
	at     time.Time // zero means no deadline
	active bool      // an operation is in progress
	timer  *time.Timer
}

// set changes the deadline, including for an operation already in progress. It is safe for
// concurrent use.
func (d *deadline) set(t time.Time) { d.update(func() { d.at = t }) }

// do runs operation subject to the deadline. interrupt is only ever called while do is running.
func (d *deadline) do(operation func() (int, error)) (int, error) {
	d.update(func() { d.active = true })
	defer d.update(func() { d.active = false })
	return operation()
}

// update calls change with d.mu held, then rearms the timer or, if the deadline has passed,
// interrupts the current operation.
func (d *deadline) update(change func()) {
	d.mu.Lock()
	defer d.mu.Unlock()

	change()
	if d.timer != nil {
		d.timer.Stop()
	}
	if !d.active || d.at.IsZero() {
		return
	}

	if remaining := time.Until(d.at); remaining > 0 {
		d.timer = time.AfterFunc(remaining, func() { d.update(func() {}) })
	} else {
		d.interrupt()
	}
}
