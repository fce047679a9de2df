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
	// printerQueue is the number of events that wait for a terminal that is slow or stopped.
	// Further events are dropped, because the cluster must not wait for a terminal.
	printerQueue = 1024
	// printerGrace limits the time for the last events.
	printerGrace = 2 * time.Second
)

// Printer writes events in a goroutine.
type Printer struct {
	OutputClosed chan struct{} // closed when the reader of the output has gone
	Ready        chan struct{} // closed after EventReady was written

	mu     sync.Mutex
	closed bool
	queue  chan Event
	done   chan struct{}
}

// NewPrinter returns a printer that writes to out, as JSON or text. Only EPIPE closes Broken. Other
// errors may pass: a full disk may have space again later.
func NewPrinter(out io.Writer, asJSON bool, text Text, log *zap.Logger) *Printer {
	p := &Printer{
		queue:        make(chan Event, printerQueue),
		done:         make(chan struct{}),
		OutputClosed: make(chan struct{}),
		Ready:        make(chan struct{}),
	}
	write := func(e Event) error { return text.WriteEvent(out, e) }
	if asJSON {
		write = func(e Event) error {
			enc := json.NewEncoder(out) // an encoder stops after its first error, so each event has its own
			enc.SetEscapeHTML(false)
			return enc.Encode(e)
		}
	}
	go func() {
		defer close(p.done)
		for e := range p.queue {
			err := write(e)
			if e.Kind == EventReady { // happens once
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

// Print queues an event. It never blocks. After Close, it does nothing.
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

// Close returns when all events are written. If the terminal is stopped (Ctrl-S), Close drops them
// after printerGrace, or when now is closed.
func (p *Printer) Close(now <-chan struct{}) {
	p.mu.Lock()
	p.closed = true
	close(p.queue)
	p.mu.Unlock()
	select {
	case <-p.done:
	case <-time.After(printerGrace):
	case <-now:
	}
}
