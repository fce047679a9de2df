package sock

import (
	"errors"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// resetGrace is how long a connection has to take the data that its counterpart sent before failing.
const resetGrace = 10 * time.Second

// A Duplex ends two connections whose data is being copied to each other, so that each peer sees what it would
// see on a direct connection. The end of a stream is passed on as a half-close. A reset or any other failure is
// passed on as a reset, after the data that came before it, or else a cut upload would look complete.
type Duplex struct {
	grace time.Duration

	mu    sync.Mutex
	sides [2]side
	limit *time.Timer // closes both connections; nil until one of them fails
}

// A Side is one of a Duplex's connections.
type Side struct {
	Conn       net.Conn     // the socket, below any TLS
	CloseWrite func() error // ends the stream, including any TLS
}

type side struct {
	Side
	done        bool // the copy from this side has stopped
	interrupted bool // by us, so its io.EOF means nothing
	sentEnd     bool // the copy from it reached io.EOF
	failed      bool // before it had ended its stream
	gotEnd      bool // it has been given the other side's whole stream
}

// NewDuplex returns a Duplex whose sides 0 and 1 are a and b.
func NewDuplex(a, b Side) *Duplex {
	return &Duplex{grace: resetGrace, sides: [2]side{{Side: a}, {Side: b}}}
}

// Stopped must be called once for each side, when the copy from it stops. Both errors are nil if the copy reached
// the end of the stream. If there is no point in going on, Stopped makes the other copy stop too.
// After the second call, the caller must call Flush and then close both connections.
func (d *Duplex) Stopped(from int, readErr, writeErr error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	src, dst := &d.sides[from], &d.sides[1-from]
	src.done = true
	switch {
	case errors.Is(readErr, net.ErrClosed), errors.Is(writeErr, net.ErrClosed):
		d.close()
		return
	case writeErr != nil: // the other copy still has to forward what dst sent
		d.writeFailed(dst, writeErr)
	case readErr != nil:
		src.failed = true
		d.interrupt(dst)
	case src.interrupted:
	case !dst.done && isGone(src.Conn):
		// The kernel reports a reset only once. If the other copy's write got it, this one read io.EOF instead.
		src.sentEnd = true
		d.interrupt(dst)
	default:
		src.sentEnd = true
		d.passEnd(src, dst)
	}

	if dst.done {
		d.passEnd(dst, src)
	}
}

// passEnd half-closes dst if src has ended its stream in good order.
func (d *Duplex) passEnd(src, dst *side) {
	if !src.sentEnd || src.failed || dst.gotEnd {
		return
	}

	dst.gotEnd = true
	if d.limit != nil {
		setLinger(dst.Conn, -1)
	}
	if err := dst.CloseWrite(); err != nil {
		d.writeFailed(dst, err)
	}
}

func (d *Duplex) writeFailed(s *side, err error) {
	// These errors follow a stream that was complete, or a failure that the copy from s will see for itself.
	isSecondary := errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ENOTCONN)
	s.failed = s.failed || !isSecondary
	d.startLimit()
}

// interrupt stops the copy from s, whose destination is gone.
func (d *Duplex) interrupt(s *side) {
	d.startLimit()
	s.interrupted = true
	if c, ok := s.Conn.(halfCloser); ok {
		_ = c.CloseRead() // fails only if the copy is about to stop anyway
	}
}

// startLimit bounds the rest of the Duplex's life. From now on, whoever closes a connection resets it, unless it has
// been given a whole stream.
func (d *Duplex) startLimit() {
	if d.limit != nil {
		return
	}

	d.limit = time.AfterFunc(d.grace, d.close)
	for i := range d.sides {
		if s := &d.sides[i]; !s.gotEnd {
			setLinger(s.Conn, 0)
		}
	}
}

// Check looks for a failure that neither copy can see, because it has stopped or is waiting for a slow reader.
func (d *Duplex) Check() {
	d.mu.Lock()
	defer d.mu.Unlock()

	for i := range d.sides {
		s := &d.sides[i]
		switch err := takeError(s.Conn); {
		case err == nil:
		case s.done:
			d.interrupt(&d.sides[1-i])
		case errors.Is(err, unix.EPIPE): // its whole stream has arrived, and the reader may take its time
		default:
			s.failed = true
			d.startLimit()
		}
	}
}

// Abort closes both connections immediately, and resets those that have not been given a whole stream.
func (d *Duplex) Abort() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.startLimit()
	d.close()
}

// Flush does nothing unless a connection has failed. It then closes both, but first waits until their data has been
// delivered, because a reset discards it.
func (d *Duplex) Flush() {
	d.mu.Lock()
	limit := d.limit
	d.mu.Unlock()
	if limit == nil {
		return
	}

	const maxPause = 100 * time.Millisecond
	for pause := time.Millisecond; isSending(d.sides[0].Conn) || isSending(d.sides[1].Conn); pause = min(2*pause, maxPause) {
		time.Sleep(pause) // the kernel has no event for this
	}

	limit.Stop()
	d.close() // before the caller closes any TLS, which would announce a clean end
}

func (d *Duplex) close() {
	_, _ = d.sides[0].Conn.Close(), d.sides[1].Conn.Close()
}

func setLinger(c net.Conn, seconds int) {
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetLinger(seconds) // fails only if the connection is closed
	}
}
