package report

import (
	"encoding/json"
	"errors"
	"io"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
)

const (
	// maxQueuedEvents is how many events are buffered for a slow or stopped terminal. Any more are
	// dropped so that the terminal cannot block the cluster.
	maxQueuedEvents = 1024

	// flushTimeout is how long Close waits for queued events to be written.
	flushTimeout = 2 * time.Second
)

// A Printer writes events asynchronously.
type Printer struct {
	OutputClosed chan struct{} // closed when a write fails with EPIPE
	Ready        chan struct{} // closed once EventReady has been written

	mu     sync.Mutex
	closed bool
	queue  chan Event
	done   chan struct{}
}

// NewPrinter returns a Printer that writes JSON or text to out. It only gives up on EPIPE, because
// other errors, such as a full disk, may be temporary.
func NewPrinter(out io.Writer, asJSON bool, text Text, log *zap.Logger) *Printer {
	p := &Printer{
		queue:        make(chan Event, maxQueuedEvents),
		done:         make(chan struct{}),
		OutputClosed: make(chan struct{}),
		Ready:        make(chan struct{}),
	}

	write := func(e Event) error { return text.WriteEvent(out, e) }
	if asJSON {
		write = func(e Event) error {
			enc := json.NewEncoder(out) // encoder errors are sticky, so use a new one for each event
			enc.SetEscapeHTML(false)
			return enc.Encode(e)
		}
	}

	go func() {
		defer close(p.done)
		for e := range p.queue {
			err := write(e)
			if e.Kind == EventReady { // only ever emitted once
				close(p.Ready)
			}
			if errors.Is(err, syscall.EPIPE) {
				close(p.OutputClosed)
				return
			}
			if err != nil {
				log.Warn("failed to print an event; the cluster is still running", zap.Error(err))
			}
		}
	}()
	return p
}

// Print queues an event without blocking. It is a no-op after Close.
func (p *Printer) Print(e Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return
	}
	select {
	case p.queue <- e:
	default:
	}
}

// Close waits for the queued events to be written. In case the terminal is stopped (Ctrl-S), it
// gives up after flushTimeout or when abort is closed.
func (p *Printer) Close(abort <-chan struct{}) {
	p.mu.Lock()
	p.closed = true
	close(p.queue)
	p.mu.Unlock()

	select {
	case <-p.done:
	case <-time.After(flushTimeout):
	case <-abort:
	}
}
