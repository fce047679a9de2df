package upstream

import (
	"errors"
	"os"
	"time"

	"github.com/dengine/dengine/lb/internal/routing"
)

// ErrStranded aborts a request whose backend appears to be dead.
var ErrStranded = errors.New("the backend stopped responding, even to health checks, and another backend has taken over")

// Bounds on how often a request is checked while it waits for a response.
const (
	minCheckInterval = 75 * time.Millisecond
	maxCheckInterval = time.Second
)

// PollCheckInterval is how often a long poll is checked. It is fairly long because there can be
// thousands of them.
const PollCheckInterval = 400 * time.Millisecond

// uploadCheckInterval is how often a request is checked while its body is being streamed.
const uploadCheckInterval = 100 * time.Millisecond

// A Watcher decides when to give up on an attempt before its deadline.
type Watcher interface {
	// Abandon returns an error to abort the attempt. It is called only while the attempt is stalled.
	Abandon(Pending) error
}

// Pending describes an attempt that is waiting for its backend.
type Pending struct {
	Backend   *routing.Backend
	View      *routing.View
	Now       time.Time
	Age       time.Duration // time since the attempt started
	Idle      time.Duration // time since the backend last answered any request, capped at Age
	Receiving bool          // the response body has started to arrive
}

// NextTimeout implements pool.Supervisor, which lets us monitor a pending request without a
// separate goroutine. The connection calls it before each read of the response, and again each time
// the returned duration elapses. idle is how long the current read has been blocked.
func (t *Trip) NextTimeout(idle time.Duration) (time.Duration, error) {
	now := time.Now()
	stalled := idle > 0 // keep the checks off the fast path
	uploading, err := t.checkSender(now)
	if uploading && stalled {
		err = t.askWatcher(now)
	}
	if uploading || err != nil {
		return uploadCheckInterval, err
	}

	t.trackLongRunning(now)
	remaining := t.deadline.Sub(now)
	if remaining <= 0 {
		return 0, os.ErrDeadlineExceeded
	}

	if stalled {
		if err := t.askWatcher(now); err != nil {
			return 0, err
		}
		// Ordinary node API requests finish quickly, so don't bother checking for a disconnect.
		mayBeSlow := t.req.Target != NodeAPI || t.req.IsLongPoll
		if mayBeSlow && t.req.Client.Conn().ClientGone() {
			return 0, ErrClientGone
		}
	}
	return min(remaining, t.nextCheck(now)), nil
}

// nextCheck returns how long to wait before checking on a pending request again.
func (t *Trip) nextCheck(now time.Time) time.Duration {
	// Long polls can be checked infrequently, except during shutdown, when the next balancer
	// process may be waiting for them to finish.
	if t.req.IsLongPoll && !t.env.Stopping.Load() {
		return PollCheckInterval
	}
	return checkInterval(now.Sub(t.order.Start))
}

// checkInterval backs off as an attempt ages.
func checkInterval(age time.Duration) time.Duration {
	return min(max(age/8, minCheckInterval), maxCheckInterval)
}

// askWatcher returns an error if the Watcher gives up on the attempt.
func (t *Trip) askWatcher(now time.Time) error {
	backend := t.order.Backend
	if n := backend.Outlier.Responses.Load(); n != t.responses {
		t.responses = n
		t.respondedAt = now
	}

	t.abandoned = t.watcher.Abandon(Pending{
		Backend:   backend,
		View:      t.env.Registry.View(),
		Now:       now,
		Age:       now.Sub(t.order.Start),
		Idle:      now.Sub(t.respondedAt),
		Receiving: t.phase == buffering,
	})
	return t.abandoned
}
