// Package session maintains the balancer's session with the cluster and assigns sequence numbers to
// writes. Nodes use the session and number to deduplicate retries, so a write is executed only once
// however many times it is sent.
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
	// requestTimeout limits a request to open or renew a session. Both are writes, which can take
	// seconds on slow disks. A leader change aborts the request early.
	requestTimeout = 20 * time.Second

	// failureGracePeriod is how much longer writes wait for a session once an attempt to open one
	// has failed. After that they are sent without a sequence number.
	failureGracePeriod = time.Second

	// Bounds on the exponential backoff that follows a failed request. It also applies after a
	// session is opened successfully.
	minBackoff = 10 * time.Millisecond
	maxBackoff = time.Second

	// refusedRetryInterval is how often to retry when the cluster refuses to open a session.
	refusedRetryInterval = 5 * time.Second

	// maxTimeout caps the session timeout that a node reports, and with it the renewal interval.
	maxTimeout = 24 * time.Hour
)

// A schedule tracks when the next open or renew request is due.
type schedule struct {
	due   time.Time
	delay time.Duration // current backoff
}

func (s *schedule) isDue() bool { return time.Until(s.due) <= 0 }

// backOff schedules the next request, doubling the delay each time up to limit. The delay is reset
// if the previous request was due more than limit ago.
func (s *schedule) backOff(limit time.Duration) {
	if time.Since(s.due) > limit {
		s.delay = 0
	}
	s.delay = min(max(2*s.delay, minBackoff), limit)
	s.due = time.Now().Add(s.delay)
}

// State is the session state, as shown in /status.
type State string

const (
	Off     State = "off"     // the balancer is shutting down
	None    State = "none"    // no leader, or it does not support sequence numbers
	Opening State = "opening" // writes wait, but only briefly once an attempt has failed
	Open    State = "open"
	Refused State = "refused" // the cluster refused; writes are sent without sequence numbers
)

// A Manager keeps a session open as long as there is a leader that supports sequence numbers.
// Sessions are cluster-wide, so they survive leader changes, but not a balancer restart.
type Manager struct {
	registry *routing.Registry
	log      *zap.Logger
	wake     chan struct{}           // wakes Run
	Waits    atomic.Uint64           // writes that had to wait for a slot
	current  atomic.Pointer[session] // nil if no session is open; updated under mu

	mu           sync.Mutex
	state        State
	waitDeadline time.Time     // when writes stop waiting in the Opening state
	changed      chan struct{} // closed when state or waitDeadline changes

	// Owned by Run.
	epoch   uint64 // last View.LeaderEpoch seen
	opening schedule
}

// New returns a Manager for the cluster that registry tracks.
func New(registry *routing.Registry, log *zap.Logger) *Manager {
	return &Manager{
		registry: registry,
		log:      log,
		state:    None,
		wake:     make(chan struct{}, 1),
		changed:  make(chan struct{}),
	}
}

// wakeUp makes Run check for work immediately.
func (m *Manager) wakeUp() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

// setState updates the state and wakes any waiting writes.
func (m *Manager) setState(s State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.setStateLocked(s)
}

// setStateLocked is like setState but requires m.mu to be held.
func (m *Manager) setStateLocked(s State) {
	if s == m.state {
		return
	}
	if s == Opening {
		m.waitDeadline = time.Now().Add(requestTimeout)
	}
	m.state = s
	m.broadcastLocked()
}

// broadcastLocked wakes all writes that are waiting for a session. m.mu must be held.
func (m *Manager) broadcastLocked() {
	close(m.changed)
	m.changed = make(chan struct{})
}

// shortenWait makes writes give up on a session no later than failureGracePeriod from now.
func (m *Manager) shortenWait() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if deadline := time.Now().Add(failureGracePeriod); deadline.Before(m.waitDeadline) {
		m.waitDeadline = deadline
		m.broadcastLocked()
	}
}

// WaitState returns the state to a write for which Acquire found no session. In the None and Opening
// states, the write should wait until changed is closed, but no later than deadline.
func (m *Manager) WaitState() (state State, changed <-chan struct{}, deadline time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.state == None { // the caller noticed the leader before Run did
		return None, m.changed, time.Now().Add(failureGracePeriod)
	}
	return m.state, m.changed, m.waitDeadline
}

func (m *Manager) setCurrent(s *session) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.current.Store(s)
	m.setStateLocked(Open)
}

// MarkExpired discards seq's session, which the cluster no longer recognises, and makes Run open a
// new one. Further calls for the same session have no effect.
func (m *Manager) MarkExpired(seq Sequence) {
	defer seq.session.invalidate()
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.current.CompareAndSwap(seq.session, nil) {
		m.log.Warn("the cluster no longer has this balancer's session")
		m.setStateLocked(Opening)
		m.wakeUp()
	}
}

// ClusterChanged discards the session when the balancer switches to a different cluster. The new
// cluster may have inherited the old one's state, so the session's writes must not be replayed
// there.
func (m *Manager) ClusterChanged() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s := m.current.Swap(nil); s != nil {
		s.fromOldCluster.Store(true)
		s.invalidate()
	}
	m.setStateLocked(None)
}

// Run keeps a session open until ctx is done and then closes it, after which writes must not use
// it. If closing takes longer than closeTimeout, the session is left to expire.
func (m *Manager) Run(ctx context.Context, closeTimeout time.Duration) {
	for ctx.Err() == nil {
		view := m.registry.View()
		delay := m.step(ctx, view)
		select {
		case <-time.After(delay):
		case <-view.Changed:
		case <-m.wake:
		case <-ctx.Done():
		}
	}

	m.setState(Off)
	m.close(closeTimeout)
}

// Status returns the state and the number of slots in use.
func (m *Manager) Status() (state State, inUse int) {
	m.mu.Lock()
	state = m.state
	m.mu.Unlock()
	if s := m.current.Load(); s != nil {
		return state, s.slotsInUse()
	}
	return state, 0
}

// step opens or renews the session if it is time to, and returns how long Run can sleep.
func (m *Manager) step(ctx context.Context, view *routing.View) time.Duration {
	const idle = time.Minute // any change wakes Run sooner

	leader := view.Writer()
	switch {
	case leader == nil || !view.Deduplicates(leader):
		if m.current.Load() == nil {
			m.setState(None)
		}
		return idle
	case view.LeaderEpoch != m.epoch:
		// Try a new leader immediately, regardless of what the old one said.
		m.epoch = view.LeaderEpoch
		m.opening = schedule{}
	}

	if s := m.current.Load(); s != nil {
		if s.renewal.isDue() {
			m.renew(ctx, view, s)
		}
		s.scheduleAcks()
		return time.Until(s.renewal.due)
	}

	if m.opening.isDue() {
		m.open(ctx, view)
	}
	return time.Until(m.opening.due)
}

// open asks the cluster for a new session. A failed request may leave an orphaned session behind,
// which will eventually expire.
func (m *Manager) open(ctx context.Context, view *routing.View) {
	state, _ := m.Status()
	if state != Refused {
		m.setState(Opening)
	}

	resp, err := m.send(ctx, view, fasthttp.MethodPost, protocol.NewSession, requestTimeout)
	var s *session
	if err == nil && resp.Status == fasthttp.StatusOK {
		s, err = parseSession(resp.Body)
	}

	m.opening.backOff(maxBackoff)
	refused := err == nil && isRefusal(resp)
	if refused {
		m.opening.due = time.Now().Add(refusedRetryInterval)
	}

	switch {
	case s != nil:
		m.setCurrent(s)
		m.log.Info("session opened", zap.Duration("timeout", s.timeout), zap.Uint64("slots", s.slots))
	case refused && state != Refused:
		m.setState(Refused)
		m.log.Warn("cannot open a session; a write whose outcome is unknown is retried only if it is to /kv and has an Idempotency-Key",
			zap.Int("status", resp.Status), zap.String("code", resp.Code()))
	default:
		m.shortenWait()
		m.log.Debug("cannot open a session yet", zap.Int("status", resp.Status), zap.Error(err))
	}
}

// send sends an open, renew or close request to view's leader.
func (m *Manager) send(
	ctx context.Context, view *routing.View, method, id string, timeout time.Duration,
	delivered ...uint64,
) (routing.Response, error) {
	request := view.Writer().Pool.NewRequest(method, protocol.PathSession)
	request.Set(protocol.HeaderSession, id)
	if len(delivered) > 0 {
		request.Set(protocol.HeaderDelivered, formatNumbers(delivered))
	}
	return m.registry.RequestLeader(ctx, view, request, time.Now().Add(timeout))
}

// isRefusal reports whether the cluster has rejected a session for a lasting reason: it has too
// many, does not support them, or does not trust this balancer. Timeouts and other server errors
// are transient, and must not turn off deduplication.
func isRefusal(resp routing.Response) bool {
	switch resp.Status {
	case fasthttp.StatusOK, fasthttp.StatusRequestTimeout, fasthttp.StatusTooManyRequests:
		return false
	}
	return resp.Status < fasthttp.StatusInternalServerError || resp.Code() == protocol.CodeDeduplicationFull
}

// renew keeps s alive and acknowledges delivered responses.
func (m *Manager) renew(ctx context.Context, view *routing.View, s *session) {
	interval := s.timeout / 3 // leaves time to retry before the session expires
	delivered := s.pendingAcks()
	resp, err := m.send(ctx, view, fasthttp.MethodPut, s.id, min(requestTimeout, interval), delivered...)

	switch {
	case err == nil && resp.Status == fasthttp.StatusOK:
		s.renewal = schedule{due: time.Now().Add(interval)}
		s.clearAcks(delivered)
	case err == nil && resp.Status == fasthttp.StatusConflict && resp.Code() == protocol.CodeSessionUnknown:
		m.MarkExpired(Sequence{session: s})
	default:
		m.log.Debug("cannot renew the session yet", zap.Int("status", resp.Status), zap.Error(err))
		s.renewal.backOff(min(maxBackoff, interval))
	}
}

// close closes the session so that the cluster can free it without waiting for it to expire.
func (m *Manager) close(timeout time.Duration) {
	s := m.current.Swap(nil)
	view := m.registry.View()
	if s == nil || !view.Deduplicates(view.Writer()) {
		return
	}

	s.invalidate()
	resp, err := m.send(context.Background(), view, fasthttp.MethodDelete, s.id, timeout)
	if err != nil || resp.Status != fasthttp.StatusOK {
		m.log.Debug("failed to close the session; leaving it to expire", zap.Int("status", resp.Status), zap.Error(err))
	}
}

// parseSession parses the response to an open request.
func parseSession(body []byte) (*session, error) {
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
		slots:     opened.Slots,
		delivered: make(map[uint64]uint64),
		renewal:   schedule{due: time.Now().Add(timeout / 3)},
	}, nil
}
