// Package session gives writes their sequence numbers, so that nodes execute each write once, however often it is sent. It keeps
// a session with the cluster open, to which the numbers belong.
package session

import (
	"cmp"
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
	// openWait is how long writes wait by default while a session is being opened. Then they are sent without a number.
	openWait       = time.Second
	requestTimeout = 2 * time.Second // for opening or renewing a session
	closeTimeout   = 500 * time.Millisecond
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

// retry sets due after a pause, which doubles with each call, up to most. It begins again if the last one was long ago.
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
	Off     State = "off"     // disabled by the settings
	None    State = "none"    // there is no leader that supports sequence numbers
	Opening State = "opening" // writes wait for a short time
	Open    State = "open"
	Refused State = "refused" // the cluster opens no session, and writes are sent without a number
)

// Keeper keeps a session open while there is a leader that supports sequence numbers. A
// session belongs to the cluster, and survives a change of the leader. It does not survive a restart of the balancer.
type Keeper struct {
	registry *routing.Registry
	log      *zap.Logger
	patience time.Duration // how long writes wait while a session is being opened
	enabled  atomic.Bool
	wake     chan struct{}           // makes Run call step
	Waits    atomic.Uint64           // writes that had to wait for a number
	current  atomic.Pointer[session] // nil if there is none; mu protects changes

	mu      sync.Mutex
	state   State
	since   time.Time     // when state became Opening
	changed chan struct{} // closed when the state changes

	// The following fields belong to Run.
	epoch   uint64 // of the last View
	opening schedule
}

// New returns a Keeper of sessions with the cluster of g. patience is how long writes wait while a session is being opened; 0: a
// second.
func New(g *routing.Registry, enabled bool, patience time.Duration, log *zap.Logger) *Keeper {
	k := &Keeper{
		registry: g, log: log, patience: cmp.Or(patience, openWait), state: None, since: time.Now(),
		wake: make(chan struct{}, 1), changed: make(chan struct{}),
	}
	k.enabled.Store(enabled)
	return k
}

// Enable switches sessions on or off.
func (k *Keeper) Enable(on bool) {
	k.enabled.Store(on)
	k.recheck()
}

// recheck makes Run check at once what is due.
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
		k.since = time.Now()
	}
	k.state = s
	close(k.changed)
	k.changed = make(chan struct{})
}

// Await tells a write that has found no session what to do. If open is true, there is one now. Otherwise the write should wait for
// changed until the given time, or be sent without a number if changed is nil.
func (k *Keeper) Await() (open bool, changed <-chan struct{}, until time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch k.state {
	case Open: // just now
		return true, nil, time.Time{}
	case Opening:
		return false, k.changed, k.since.Add(k.patience)
	case None: // the caller has seen a leader that Run has not seen yet
		return false, k.changed, time.Now().Add(k.patience)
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

// Lose must be called if the cluster does not know the session of a write any more.
func (k *Keeper) Lose(t Identity) { k.lost(t.session) }

// lost removes a session that the cluster does not know any more. Run then opens another.
func (k *Keeper) lost(s *session) {
	defer s.end()
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.current.CompareAndSwap(s, nil) {
		k.log.Warn("the cluster has forgotten the session of this balancer")
		k.setStateLocked(Opening)
		k.recheck()
	}
}

// NewCluster removes the session, because the balancer serves another cluster now. That cluster may have the old one's state,
// and must not execute its writes again.
func (k *Keeper) NewCluster() { k.drop(None, true) }

// drop removes the session, and leaves it to expire, because writes in progress still need it.
func (k *Keeper) drop(why State, void bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if s := k.current.Swap(nil); s != nil {
		s.void.Store(void)
		s.end()
	}
	k.setStateLocked(why)
}

// Run keeps a session open until ctx ends. Then it closes it, and no write may use it any more.
func (k *Keeper) Run(ctx context.Context) {
	for ctx.Err() == nil {
		v := k.registry.View()
		t := time.NewTimer(k.step(ctx, v))
		select {
		case <-t.C:
		case <-v.Changed:
		case <-k.wake:
		case <-ctx.Done():
		}
		t.Stop()
	}
	k.setState(Off)
	k.close()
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
func (k *Keeper) step(ctx context.Context, v *routing.View) time.Duration {
	const idle = time.Minute // each change wakes Run
	leader := v.Leader()
	switch {
	case !k.enabled.Load():
		k.drop(Off, false)
		k.opening = schedule{}
		return idle
	case leader == nil || !v.KeepsIdentities(leader):
		if k.current.Load() == nil {
			k.setState(None)
		}
		return idle
	case v.Epoch != k.epoch:
		k.epoch, k.opening = v.Epoch, schedule{}
	}
	if s := k.current.Load(); s != nil {
		if s.renewal.isDue() {
			k.renew(ctx, v, s)
		}
		return time.Until(s.renewal.due)
	}
	if k.opening.isDue() {
		k.open(ctx, v)
	}
	return time.Until(k.opening.due)
}

// open asks the cluster for a session. If it fails, an unused session may remain there until it expires.
func (k *Keeper) open(ctx context.Context, v *routing.View) {
	state, _, _ := k.Report()
	if state != Refused {
		k.setState(Opening)
	}
	r, err := k.registry.Ask(ctx, v, request(v, fasthttp.MethodPost, protocol.NewSession), time.Now().Add(requestTimeout))
	var s *session
	if err == nil && r.Status == fasthttp.StatusOK {
		s, err = readSession(r.Body)
	}
	k.opening.retry(maxRetryPause)
	refused := err == nil && refuses(r)
	if refused {
		k.opening.due = time.Now().Add(refusedPause)
	}
	switch {
	case s != nil:
		k.add(s)
		k.log.Info("session opened", zap.Duration("timeout", s.timeout), zap.Uint64("slots", s.size))
	case refused && state != Refused:
		k.setState(Refused)
		k.log.Warn("the cluster opens no session: writes are sent without a number, and are not sent again if their outcome is unknown",
			zap.Int("status", r.Status), zap.String("code", r.Code()))
	default:
		k.log.Debug("cannot open a session yet", zap.Int("status", r.Status), zap.Error(err))
	}
}

// request returns a request to the leader of v that opens, renews or closes a session.
func request(v *routing.View, method, session string) *fasthttp.RequestHeader {
	h := v.Leader().Pool.NewRequest(method, protocol.PathSession)
	h.Set(protocol.HeaderSession, session)
	return h
}

// refuses reports whether a cluster opens no session, because it has too many or does not support them.
func refuses(r routing.Reply) bool {
	return r.Status > fasthttp.StatusOK && (r.Status != fasthttp.StatusServiceUnavailable || r.Code() == protocol.CodeIdentitiesFull)
}

// renew keeps a session alive.
func (k *Keeper) renew(ctx context.Context, v *routing.View, s *session) {
	renewal := request(v, fasthttp.MethodPut, s.id)
	r, err := k.registry.Ask(ctx, v, renewal, time.Now().Add(min(requestTimeout, s.timeout/3)))
	switch {
	case err == nil && r.Status == fasthttp.StatusOK:
		s.renewal = schedule{due: time.Now().Add(s.timeout / 3)}
	case err == nil && r.Status == fasthttp.StatusConflict && r.Code() == protocol.CodeSessionUnknown:
		k.lost(s)
	default:
		k.log.Debug("cannot renew the session yet", zap.Int("status", r.Status), zap.Error(err))
		s.renewal.retry(min(maxRetryPause, s.timeout/3))
	}
}

// close closes the session, so that the cluster need not keep it until it expires.
func (k *Keeper) close() {
	s := k.current.Swap(nil)
	v := k.registry.View()
	if s == nil || !v.KeepsIdentities(v.Leader()) {
		return
	}
	s.end()
	r, err := k.registry.Ask(context.Background(), v, request(v, fasthttp.MethodDelete, s.id), time.Now().Add(closeTimeout))
	if err != nil || r.Status != fasthttp.StatusOK {
		k.log.Debug("the session is left to expire", zap.Int("status", r.Status), zap.Error(err))
	}
}

// readSession parses a node's response to the opening of a session.
func readSession(body []byte) (*session, error) {
	var a protocol.Session
	if err := json.Unmarshal(body, &a); err != nil {
		return nil, fmt.Errorf("read the new session: %w", err)
	}
	if id, err := hex.DecodeString(a.ID); err != nil || len(id) != 16 {
		return nil, errors.New("read the new session: its id must have 32 hexadecimal digits")
	}
	timeout := time.Duration(min(a.TimeoutMS, maxTimeout.Milliseconds())) * time.Millisecond
	if a.Slots == 0 || a.Slots > maxSlots || timeout < time.Millisecond {
		return nil, errors.New("read the new session: the number of slots or the timeout is invalid")
	}
	return &session{
		id: a.ID, timeout: timeout, size: a.Slots,
		renewal: schedule{due: time.Now().Add(timeout / 3)},
	}, nil
}
