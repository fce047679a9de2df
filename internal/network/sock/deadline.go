package sock

import (
	"errors"
	"os"
	"sync/atomic"
	"time"
)

// longAgo is a deadline that has passed.
var longAgo = time.Unix(1, 0)

// lazyDeadline is the deadline of one direction of a connection. Each request sets several
// deadlines, which are almost never reached, but each of them would cost a timer of the runtime.
// Therefore an earlier deadline stays in place, and if it passes, rearm sets the later one. Except
// for abort, only one goroutine at a time may use a lazyDeadline.
type lazyDeadline struct {
	set       func(time.Time) error // sets the connection's deadline
	want      time.Time             // the last requested deadline; zero means none
	armed     time.Time             // the connection's deadline, not after want; zero means none
	isAborted atomic.Bool
}

// request sets the deadline. The zero time means no deadline.
func (d *lazyDeadline) request(t time.Time) error {
	d.want = t
	hasEarlier := !d.armed.IsZero() && !t.Before(d.armed)
	if t.IsZero() || hasEarlier {
		return nil
	}
	return d.arm()
}

// rearm reports whether err was caused by an earlier deadline than the requested one. If so, it
// sets the requested deadline, and the caller must repeat the operation.
func (d *lazyDeadline) rearm(err error) bool {
	if !errors.Is(err, os.ErrDeadlineExceeded) || d.armed.Equal(d.want) {
		return false
	}
	return d.arm() == nil
}

// arm gives the requested deadline to the connection.
func (d *lazyDeadline) arm() error {
	d.armed = d.want
	err := d.set(d.want)
	if d.isAborted.Load() { // the line above may have undone abort
		return d.set(longAgo)
	}
	return err
}

// clear removes the deadline immediately.
func (d *lazyDeadline) clear() {
	d.want = time.Time{}
	_ = d.arm() // fails only if the connection is closed
}

// abort makes the current operation and all later ones time out.
func (d *lazyDeadline) abort() {
	d.isAborted.Store(true)
	_ = d.set(longAgo) // fails only if the connection is closed, which has the same effect
}
