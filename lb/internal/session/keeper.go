// Package session assigns sequence numbers to writes, so that nodes execute each write once no
// matter how often it is sent. The numbers belong to a session, which this package keeps open with
// the cluster.
package session

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

const (
	// requestTimeout is for opening or renewing a session. Each is a write, and takes seconds on slow
	// disks. A new leader ends the request earlier.
	requestTimeout = 20 * time.Second
	// retryWait is how long writes keep waiting for a session after a request for one has failed.
	// Then they are sent without a number.
	retryWait = time.Second
	// The pause after a failed request, and after the opening of a session. It doubles each time.
	minRetryPause = 10 * time.Millisecond
	maxRetryPause = time.Second
	// refusedPause is the time between two attempts to open a session in a cluster that opens none.
	refusedPause = 5 * time.Second
	// maxTimeout limits the time between renewals, whatever timeout a node reports.
	maxTimeout = 24 * time.Hour
)

// schedule is when to send the next request of a kind.
type schedule struct {
	due   time.Time
	pause time.Duration // before due
}

func (s *schedule) isDue() bool { return time.Until(s.due) <= 0 }

// retry sets due after a pause, which doubles with each call, up to most. It begins again if the
// last one was long ago.
func (s *schedule) retry(most time.Duration) {
	if time.Since(s.due) > most {
		s.pause = 0
	}
	s.pause = min(max(2*s.pause, minRetryPause), most)
	s.due = time.Now().Add(s.pause)
}

// State is the state of the sessions, for /status.
type State string

const (
	Off     State = "off"     // the balancer is shutting down
	None    State = "none"    // there is no leader that supports sequence numbers
	Opening State = "opening" // writes wait, unless a request for a session has failed
	Open    State = "open"
	Refused State = "refused" // the cluster opens no session, and writes are sent without a number
)

// Keeper keeps a session open while there is a leader that supports sequence numbers. A session
// belongs to the cluster, and survives a change of the leader. It does not survive a restart of the
// balancer.
type Keeper struct {
	registry *routing.Registry
	log      *zap.Logger
	wake     chan struct{}           // makes Run call step
	Waits    atomic.Uint64           // writes that had to wait for a number
	current  atomic.Pointer[session] // nil if there is none; mu protects changes

	mu        sync.Mutex
	state     State
	waitUntil time.Time     // how long writes wait while the state is Opening
	changed   chan struct{} // closed when state or waitUntil changes

	// The following fields belong to Run.
	epoch   uint64 // of the last View
	opening schedule
}

// New returns a Keeper of sessions with the cluster of registry.
func New(registry *routing.Registry, log *zap.Logger) *Keeper {
	return &Keeper{
		registry: registry,
		log:      log,
		state:    None,
		wake:     make(chan struct{}, 1),
		changed:  make(chan struct{}),
	}
}

// recheck makes Run check immediately what is due.
func (k *Keeper) recheck() {
	select {
	case k.wake <- struct{}{}:
	default:
	}
}

// setState changes the state, and wakes the requests that wait for a change.
func (k *Keeper) setState(s State) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.setStateLocked(s)
}

// setStateLocked is setState with the lock held.
func (k *Keeper) setStateLocked(s State) {
	if s == k.state {
		return
	}
	if s == Opening {
		k.waitUntil = time.Now().Add(requestTimeout)
	}
	k.state = s
	k.announce()
}

// announce wakes the writes that wait for a session. The lock is held.
func (k *Keeper) announce() {
	close(k.changed)
	k.changed = make(chan struct{})
}

// shortenWait lets writes wait for a session for at most retryWait from now on.
func (k *Keeper) shortenWait() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if until := time.Now().Add(retryWait); until.Before(k.waitUntil) {
		k.waitUntil = until
		k.announce()
	}
}

// Await tells a write that has found no session what to do. If isOpen is true, there is one now.
// Otherwise the write should wait for changed until the given time, or be sent without a number if
// changed is nil.
func (k *Keeper) Await() (isOpen bool, changed <-chan struct{}, until time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch k.state {
	case Open: // just now
		return true, nil, time.Time{}
	case Opening:
		return false, k.changed, k.waitUntil
	case None: // the caller has seen a leader that Run has not seen yet
		return false, k.changed, time.Now().Add(retryWait)
	}
	return false, nil, time.Time{}
}

// add adds an open session.
func (k *Keeper) add(s *session) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.current.Store(s)
	k.setStateLocked(Open)
}

// NoteExpired removes the session of a write, because the cluster does not know it any more. Run
// then opens another one. Many writes may report the same session, and only the first report has an
// effect.
func (k *Keeper) NoteExpired(id Sequence) {
	defer id.session.end()
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.current.CompareAndSwap(id.session, nil) {
		k.log.Warn("the cluster no longer has this balancer's session")
		k.setStateLocked(Opening)
		k.recheck()
	}
}

// NewCluster removes the session, because the balancer serves another cluster now. That cluster may
// have the old one's state, and must not execute its writes again.
func (k *Keeper) NewCluster() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if s := k.current.Swap(nil); s != nil {
		s.isFromOldCluster.Store(true)
		s.end()
	}
	k.setStateLocked(None)
}

// Run keeps a session open until ctx is done. Then it closes it, and no write may use it any more.
// A session that is not closed within closeTimeout is left to expire.
func (k *Keeper) Run(ctx context.Context, closeTimeout time.Duration) {
	for ctx.Err() == nil {
		view := k.registry.View()
		pause := k.step(ctx, view)
		select {
		case <-time.After(pause):
		case <-view.Changed:
		case <-k.wake:
		case <-ctx.Done():
		}
	}
	k.setState(Off)
	k.close(closeTimeout)
}

// Report returns the state, the number of open sessions, and how many sequence numbers are in use.
func (k *Keeper) Report() (state State, open, inUse int) {
	k.mu.Lock()
	state = k.state
	k.mu.Unlock()
	if s := k.current.Load(); s != nil {
		return state, 1, s.used()
	}
	return state, 0, 0
}

// step does what is due, and returns how long Run may wait before the next call.
func (k *Keeper) step(ctx context.Context, view *routing.View) time.Duration {
	const idle = time.Minute // each change wakes Run
	leader := view.Leader()
	switch {
	case leader == nil || !view.Deduplicates(leader):
		if k.current.Load() == nil {
			k.setState(None)
		}
		return idle
	case view.Epoch != k.epoch:
		// A new leader is asked immediately, whatever the response of the old one was.
		k.epoch = view.Epoch
		k.opening = schedule{}
	}
	if s := k.current.Load(); s != nil {
		if s.renewal.isDue() {
			k.renew(ctx, view, s)
		}
		s.hastenRenewal()
		return time.Until(s.renewal.due)
	}
	if k.opening.isDue() {
		k.open(ctx, view)
	}
	return time.Until(k.opening.due)
}

// open asks the cluster for a session. If it fails, an unused session may remain there until it
// expires.
func (k *Keeper) open(ctx context.Context, view *routing.View) {
	state, _, _ := k.Report()
	if state != Refused {
		k.setState(Opening)
	}
	reply, err := k.ask(ctx, view, fasthttp.MethodPost, protocol.NewSession, requestTimeout)
	var s *session
	if err == nil && reply.Status == fasthttp.StatusOK {
		s, err = readSession(reply.Body)
	}
	k.opening.retry(maxRetryPause)
	isRefused := err == nil && refuses(reply)
	if isRefused {
		k.opening.due = time.Now().Add(refusedPause)
	}
	switch {
	case s != nil:
		k.add(s)
		k.log.Info("session opened", zap.Duration("timeout", s.timeout), zap.Uint64("slots", s.size))
	case isRefused && state != Refused:
		k.setState(Refused)
		k.log.Warn("cannot open a session; writes have no sequence number and will not be retried if their outcome is unknown",
			zap.Int("status", reply.Status), zap.String("code", reply.Code()))
	default:
		k.shortenWait()
		k.log.Debug("cannot open a session yet", zap.Int("status", reply.Status), zap.Error(err))
	}
}

// ask sends a request that opens, renews or closes a session to the leader of view.
func (k *Keeper) ask(
	ctx context.Context, view *routing.View, method, id string, timeout time.Duration,
	delivered ...uint64,
) (routing.Response, error) {
	request := view.Leader().Pool.NewRequest(method, protocol.PathSession)
	request.Set(protocol.HeaderSession, id)
	if len(delivered) > 0 {
		request.Set(protocol.HeaderDelivered, formatNumbers(delivered))
	}
	return k.registry.RequestLeader(ctx, view, request, time.Now().Add(timeout))
}

// refuses reports whether the cluster has rejected a session for a lasting reason: it has too many,
// does not support them, or does not trust this balancer. Timeouts and other server errors are
// transient, and must not turn off deduplication.
func refuses(reply routing.Response) bool {
	switch reply.Status {
	case fasthttp.StatusOK, fasthttp.StatusRequestTimeout, fasthttp.StatusTooManyRequests:
		return false
	}
	return reply.Status < fasthttp.StatusInternalServerError || reply.Code() == protocol.CodeDeduplicationFull
}

// renew keeps a session alive, and reports the responses that were delivered.
func (k *Keeper) renew(ctx context.Context, view *routing.View, s *session) {
	interval := s.timeout / 3 // so that a renewal can fail without the loss of the session
	delivered := s.unreported()
	reply, err := k.ask(ctx, view, fasthttp.MethodPut, s.id, min(requestTimeout, interval), delivered...)
	switch {
	case err == nil && reply.Status == fasthttp.StatusOK:
		s.renewal = schedule{due: time.Now().Add(interval)}
		s.noteReported(delivered)
	case err == nil && reply.Status == fasthttp.StatusConflict && reply.Code() == protocol.CodeSessionUnknown:
		k.NoteExpired(Sequence{session: s})
	default:
		k.log.Debug("cannot renew the session yet", zap.Int("status", reply.Status), zap.Error(err))
		s.renewal.retry(min(maxRetryPause, interval))
	}
}

// close closes the session, so that the cluster need not keep it until it expires.
func (k *Keeper) close(timeout time.Duration) {
	s := k.current.Swap(nil)
	view := k.registry.View()
	if s == nil || !view.Deduplicates(view.Leader()) {
		return
	}
	s.end()
	reply, err := k.ask(context.Background(), view, fasthttp.MethodDelete, s.id, timeout)
	if err != nil || reply.Status != fasthttp.StatusOK {
		k.log.Debug("failed to close the session; leaving it to expire", zap.Int("status", reply.Status), zap.Error(err))
	}
}

// readSession parses a node's response to the opening of a session.
func readSession(body []byte) (*session, error) {
	var opened protocol.Session
	if err := json.Unmarshal(body, &opened); err != nil {
		return nil, fmt.Errorf("read the new session: %w", err)
	}
	id, err := hex.DecodeString(opened.ID)
	if err != nil || len(id) != 16 {
		return nil, errors.New("read the new session: its id must have 32 hexadecimal digits")
	}
	if opened.Slots == 0 || opened.Slots > maxSlots || opened.TimeoutMS <= 0 {
		return nil, errors.New("read the new session: the number of slots or the timeout is invalid")
	}

	timeout := time.Duration(min(opened.TimeoutMS, maxTimeout.Milliseconds())) * time.Millisecond
	return &session{
		id:        opened.ID,
		timeout:   timeout,
		size:      opened.Slots,
		delivered: make(map[uint64]uint64),
		renewal:   schedule{due: time.Now().Add(timeout / 3)},
	}, nil
}
