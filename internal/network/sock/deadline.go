package sock

import (
	"errors"
	"os"
	"sync/atomic"
	"time"
)

// longAgo is a deadline in the past, used to interrupt I/O.
var longAgo = time.Unix(1, 0)

// A lazyDeadline manages a connection's read or write deadline. Every request sets several
// deadlines that almost never expire, and each would normally cost a runtime timer update. To avoid
// that, we leave an earlier deadline in place and only set the real one if the earlier one fires.
// Only abort is safe for concurrent use.
type lazyDeadline struct {
	set     func(time.Time) error // sets the deadline on the underlying connection
	want    time.Time             // most recently requested deadline, or zero for none
	armed   time.Time             // deadline actually set, or zero for none; never later than want
	aborted atomic.Bool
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

// rearm reports whether err is a spurious timeout from an outdated deadline. If so, it sets the
// requested deadline and the caller must retry the operation.
func (d *lazyDeadline) rearm(err error) bool {
	if !errors.Is(err, os.ErrDeadlineExceeded) || d.armed.Equal(d.want) {
		return false
	}
	return d.arm() == nil
}

// arm sets the requested deadline on the underlying connection.
func (d *lazyDeadline) arm() error {
	d.armed = d.want
	err := d.set(d.want)
	if d.aborted.Load() { // we may have just overwritten abort's deadline
		return d.set(longAgo)
	}
	return err
}

// clear removes the deadline immediately.
func (d *lazyDeadline) clear() {
	d.want = time.Time{}
	_ = d.arm() // fails only if the connection is closed
}

// abort makes pending and future operations time out.
func (d *lazyDeadline) abort() {
	d.aborted.Store(true)
	_ = d.set(longAgo) // fails only if the connection is closed, which has the same effect
}
