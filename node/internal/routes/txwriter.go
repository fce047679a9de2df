package routes

import (
	"net/http"
	"runtime"
	"slices"
	"sync"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/txn"
)

var (
	errFailedLate = protocol.NewProblem(http.StatusInternalServerError, "handler_failed",
		"this route's handler reported an error after it had started a successful response")
	errHiddenPanic = protocol.NewProblem(http.StatusInternalServerError, "handler_failed",
		"this route's handler panicked, and its router recovered without reporting an error")
	errWroteLate = protocol.NewProblem(http.StatusInternalServerError, "handler_failed",
		"this route's handler wrote to its transaction after it had started the response, so nothing was committed; "+
			"write first, then respond")
)

// txWriter is the http.ResponseWriter for one run of a transactional handler. It notices failures
// that the response's status does not show, because their writes must not be committed. It also
// protects the response from goroutines that outlive the handler.
type txWriter struct {
	tx *txn.Tx

	mu       sync.Mutex
	response *recorder // nil after finish
	failure  error
	changes  int // the number of writes to tx when the response started
}

// Header implements http.ResponseWriter.
func (w *txWriter) Header() http.Header {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.response == nil {
		return make(http.Header)
	}
	return w.response.Header()
}

// WriteHeader implements http.ResponseWriter.
func (w *txWriter) WriteHeader(status int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.response == nil {
		return
	}

	w.checkStatus(status)
	w.response.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (w *txWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.response == nil {
		return 0, http.ErrHandlerTimeout
	}

	w.checkStatus(http.StatusOK)
	return w.response.Write(p)
}

// checkStatus records a failure if setting status would leave a failed handler with a successful
// response.
func (w *txWriter) checkStatus(status int) {
	started := w.response.status != 0
	isError := status >= http.StatusBadRequest
	if !started {
		w.changes = w.tx.ChangeCount()
	}

	switch {
	case started && isError && w.response.status < http.StatusBadRequest:
		// net/http would ignore this status, but it is how middleware reports a panic or a timeout.
		w.failure = errFailedLate
	case !started && !isError && !w.tx.ReadOnly() && isPanicking():
		// Compression middleware starts the response in a deferred call. Routers then drop the 500
		// from their recovery middleware.
		w.failure = errHiddenPanic
	}
}

// finish returns the response, or an error if it hides a failure. Later writes have no effect.
func (w *txWriter) finish() (*recorder, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	response := w.response
	w.response = nil

	// Once the response has started, a router can swallow a panic without a trace. A handler that is
	// still writing by then could commit half of its writes, so it fails even if it does not panic.
	startedSuccess := response.status != 0 && response.status < http.StatusBadRequest
	if w.failure == nil && startedSuccess && len(w.tx.Finish().Changes) > w.changes {
		return nil, errWroteLate
	}
	return response, w.failure
}

// isPanicking reports whether the caller is part of a deferred call that a panic is running. Unlike
// recover, it works at any depth and does not stop the panic.
func isPanicking() bool {
	isPanic := func(returnAddress uintptr) bool {
		return runtime.FuncForPC(returnAddress-1).Name() == "runtime.gopanic"
	}

	var stack [32]uintptr
	for skip := 2; ; skip += len(stack) {
		n := runtime.Callers(skip, stack[:])
		if slices.ContainsFunc(stack[:n], isPanic) {
			return true
		}
		if n < len(stack) {
			return false
		}
	}
}
