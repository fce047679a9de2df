package healthcheck

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"os"
	"sync"
	"syscall"
	"time"
)

// Watcher observes the state of one backend.
//
// A dengine node has /role. The watcher keeps a request for it open, which the node answers when
// its role changes. So the watcher learns of a new leader within about a millisecond, and of the
// end of the process at once. A node that hangs never answers this request. Therefore the watcher
// also requests /role without waiting each interval.
//
// Any other backend is checked each interval as the settings say: see Prober.Poll. The checks begin
// when the backend has answered a request for its role as no node would.
type Watcher struct {
	prober   *Prober
	checks   Checks
	observe  func(Observation)
	poke     chan struct{} // has an element if a check was requested
	askAgain chan struct{} // has an element if the backend may have become a node: see awaitNextAsk

	identified context.Context    // ends when it is known whether the backend is a node
	identify   context.CancelFunc // ends identified

	mu sync.Mutex
	// failures counts successive failed checks. It is 1 before the first check, which therefore
	// decides alone.
	failures      int
	responses     uint64             // number of responses so far, so that an older one never overrides a newer one
	epoch         string             // of the last response
	wasPrimary    bool               // the last response was that of a primary
	primaryStatus int                // see Observation.PrimaryStatus
	abandon       context.CancelFunc // ends the open long poll

	// The following fields belong to checkEach.
	promoted time.Time // since when the backend has answered as primary and as replica
	timeouts int       // successive checks that have timed out
}

// Observation is the state of a backend at one moment.
type Observation struct {
	Up     bool   // the backend answers
	Report Report // the last response; the zero value while the backend is down
	Err    error  // why the backend is down; a NoRole if it answers
	// PrimaryStatus is the last status of PathPrimary in a plain service, which may have a leader
	// although its settings name none; 0: not known.
	PrimaryStatus int
	// Took is how long a dengine node took to respond to a check; 0 for any other observation.
	Took time.Duration
}

// NoRole is the error of a backend that answers, but is neither a primary nor a replica, or not
// healthy. The text has its statuses.
type NoRole string

// Error implements error.
func (e NoRole) Error() string { return string(e) }

const (
	// longPollTime is how long a request for /role may wait.
	longPollTime = 30 * time.Second
	// maxFailures is how many successive checks must fail until a backend counts as down, unless it
	// has refused or reset the connection.
	maxFailures = 2
	// promotionTime is how long a backend that answers as primary and as replica counts as a replica.
	promotionTime = 5 * time.Second
	// silenceTime is how long a backend may accept connections without an answer until it counts
	// as no node. Together with the pause before the first connection, that is 2 s.
	silenceTime = 1500 * time.Millisecond
	// firstAskPause is the time until a backend that is no node is asked again. Each further pause
	// is twice as long.
	firstAskPause = 4 * time.Second
)

// NewWatcher returns a Watcher of the health port at addr (host:port, or https://host:port if the
// port has TLS). Run starts it. observe is called for each observation, one at a time, and must not
// block.
func NewWatcher(addr string, c Checks, observe func(Observation)) *Watcher {
	identified, identify := context.WithCancel(context.Background())
	return &Watcher{
		prober:     NewProber(addr, c),
		checks:     c,
		observe:    observe,
		poke:       make(chan struct{}, 1),
		askAgain:   make(chan struct{}, 1),
		identified: identified,
		identify:   identify,
		failures:   1,
		abandon:    func() {},
	}
}

// SetKind tells the watcher the kind of the service, which other backends have shown. After
// KindDengine, the backend is down unless it answers as a node.
func (w *Watcher) SetKind(k Kind) {
	if k == KindDengine {
		w.prober.isNode.Store(true)
		notify(w.askAgain)
	}
	if k != KindUnknown {
		w.identify()
	}
}

// Poke requests a check without delay, because a request to the backend has just failed.
func (w *Watcher) Poke() { notify(w.poke) }

func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Run observes the backend until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	defer w.prober.Close()
	var wg sync.WaitGroup
	if w.checks.SkipRole {
		w.identify()
	} else {
		wg.Go(func() { w.longPolls(ctx) })
	}
	w.checkEach(ctx)
	wg.Wait()
}

// checkEach sends a request without waiting each interval, and when Poke is called.
func (w *Watcher) checkEach(ctx context.Context) {
	for {
		before := w.responseCount()
		began := time.Now()
		r, err := w.check(ctx)
		if ctx.Err() != nil {
			return
		}
		took := time.Since(began)
		w.adaptTimeout(took, err)
		if err != nil {
			w.fail(err, before)
		} else {
			w.handleCheck(r, before, took)
		}
		select {
		case <-time.After(w.checks.Interval):
		case <-w.poke:
		case <-ctx.Done():
		}
	}
}

// adaptTimeout sets the timeout of later checks after one has ended with err. A slow node must not
// stay down, so its timeout doubles until it responds. The checks that find it down have the usual
// timeout, so a dead node is found as soon as ever. Other services keep their setting.
func (w *Watcher) adaptTimeout(took time.Duration, err error) {
	adaptive := &w.prober.adaptive
	mayBeNode := w.prober.isNode.Load() || !w.isIdentified()
	switch {
	case !mayBeNode:
		adaptive.set(0)
	case err == nil:
		w.timeouts = 0
		adaptive.Observe(took)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		w.timeouts++
		if w.timeouts >= maxFailures {
			adaptive.set(2 * w.prober.timeout())
		}
	}
}

// check sends one check to the backend.
func (w *Watcher) check(ctx context.Context) (Report, error) {
	if err := w.awaitIdentity(ctx); err != nil {
		return Report{}, err
	}
	if w.prober.isNode.Load() {
		return w.prober.Role(ctx, "", 0)
	}
	r, err := w.prober.Poll(ctx)
	if err == nil {
		w.delayPromotion(&r, time.Now())
	}
	return r, err
}

// awaitIdentity blocks until it is known whether the backend is a node. It returns an error if the
// backend accepts no connection. After silenceTime, a backend counts as no node, unless a node
// would get TLS: a slow node must not receive the tokens of clients over a plain connection.
func (w *Watcher) awaitIdentity(ctx context.Context) error {
	if w.isIdentified() {
		return nil
	}
	var silence <-chan time.Time
	if w.checks.TLS == nil || w.prober.scheme == "https" {
		silence = time.After(silenceTime)
	}
	if err := w.prober.connect(ctx); err != nil {
		return err
	}
	select {
	case <-w.identified.Done():
	case <-silence:
		w.identify()
	case <-ctx.Done():
	}
	return nil
}

func (w *Watcher) isIdentified() bool {
	return w.identified.Err() != nil
}

// delayPromotion makes a backend a replica that answers as primary and as replica: it is being
// promoted, and may still refuse writes. The backend counts as the primary when it answers for one
// path only, or when promotionTime is over, since some services always answer for both.
func (w *Watcher) delayPromotion(r *Report, now time.Time) {
	if !r.Primary || !r.Replica {
		w.promoted = time.Time{}
		return
	}
	if w.promoted.IsZero() {
		w.promoted = now
	}
	r.Replica = now.Sub(w.promoted) < promotionTime
	if r.Replica {
		r.Primary = false
		r.Role = RoleFollower
	}
}

// responseCount returns the number of responses so far.
func (w *Watcher) responseCount() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.responses
}

// handleCheck handles the response to a check that was sent after `before` responses. If there were
// others since then, it discards this one, which may be older. Otherwise, an old state could last
// until the next check.
func (w *Watcher) handleCheck(r Report, before uint64, took time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if before != w.responses {
		return
	}
	if r.Epoch != w.epoch {
		w.abandon()
	}
	if r.Kind != KindDengine {
		took = 0
	}
	w.take(r, took)
}

// take processes a response. took is for Observation.Took. The caller holds the lock.
func (w *Watcher) take(r Report, took time.Duration) {
	w.responses++
	w.failures = 0
	w.wasPrimary = r.Primary && !r.Replica
	w.epoch = r.Epoch
	w.observe(Observation{Up: true, Report: r, PrimaryStatus: w.primaryStatus, Took: took})
}

// fail handles the failure of a check that was sent after `before` responses. It ignores the
// failure if there were others since then.
func (w *Watcher) fail(err error, before uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if before != w.responses {
		return
	}
	w.failures++
	hasResigned := w.wasPrimary && errors.As(err, new(NoRole))
	if isHard(err) { // another program may have the port next
		notify(w.askAgain)
	}
	if isHard(err) || hasResigned {
		w.failures = maxFailures
	}
	if w.failures >= maxFailures {
		w.observe(Observation{Err: err})
		w.abandon()
	}
}

// isHard reports whether err means that the backend is certainly not serving, and not just slow.
func isHard(err error) bool {
	return errors.Is(err, errStopping) || errors.Is(err, syscall.ECONNREFUSED) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, io.EOF)
}

// isBadCertificate reports whether err means that the certificate of the backend is not valid.
func isBadCertificate(err error) bool {
	return errors.As(err, new(*tls.CertificateVerificationError))
}

// After a failed long poll, the watcher pauses for retryFloor. The pause doubles up to retryCeil,
// or up to the interval of the checks if that is shorter. These pauses are short because a node may
// become leader right after a restart.
const (
	retryFloor = 10 * time.Millisecond
	retryCeil  = 40 * time.Millisecond
)

// longPolls keeps a long poll open. If the checks find that the backend is down, or in an epoch
// that the long poll has not reported, longPolls abandons the long poll and starts another one.
// After a network cut, the response to the old one may wait for a retransmission, and show an old
// state.
func (w *Watcher) longPolls(ctx context.Context) {
	errorPause := retryFloor
	earlyPause := retryFloor
	askPause := firstAskPause
	epoch := ""
	for ctx.Err() == nil {
		asked := time.Now()
		r, err := w.longPoll(ctx, epoch)
		isNode := w.prober.isNode.Load()
		if isNode || errors.Is(err, ErrNoRole) {
			w.identify()
		}
		switch {
		case errors.Is(err, errAbandoned):
			epoch = ""
			continue
		case !isNode && w.isIdentified():
			askPause = w.awaitNextAsk(ctx, askPause)
			continue
		case errors.Is(err, ErrNoRole), errors.Is(err, errHTTPSOnly), isBadCertificate(err):
			// Only an operator can fix this, and checkEach reports it.
			sleep(ctx, w.checks.Interval)
			continue
		case err != nil:
			w.fail(err, w.responseCount())
			epoch = ""
			sleep(ctx, errorPause)
			errorPause = min(2*errorPause, retryCeil, w.checks.Interval)
			continue
		}
		errorPause = retryFloor
		if r.Epoch == epoch && time.Since(asked) < longPollTime/2 {
			// The backend answered early without a change. Perhaps it is stopping, and may soon be
			// back. Or it has too many waiting requests, or a proxy in front of it ends them; then
			// this happens again and again.
			sleep(ctx, earlyPause)
			earlyPause = min(2*earlyPause, w.checks.Interval)
		} else {
			earlyPause = retryFloor
		}
		epoch = r.Epoch
	}
}

// awaitNextAsk waits until a backend that is no node is to be asked for its role again, and returns
// the next pause. After a clear response, only a restart is a reason. Otherwise, the backend may
// have been a proxy whose node was still starting, or a node that hung.
func (w *Watcher) awaitNextAsk(ctx context.Context, pause time.Duration) time.Duration {
	if w.checks.Kind() == KindPlain {
		if resp, _, err := w.prober.get(ctx, w.prober.scheme, PathPrimary, longPollTime); err == nil {
			w.mu.Lock()
			w.primaryStatus = resp.StatusCode
			w.mu.Unlock()
		}
	}
	var retry <-chan time.Time
	if !w.prober.isNoNode.Swap(false) {
		retry = time.After(pause)
	}
	select {
	case <-retry:
		return 2 * pause
	case <-w.askAgain:
		sleep(ctx, w.checks.Interval)
	case <-ctx.Done():
	}
	return firstAskPause
}

// errAbandoned is the error of a long poll that the checks have abandoned.
var errAbandoned = errors.New("the long poll was abandoned")

// longPoll sends a long poll and processes the response, unless the checks have abandoned the long
// poll in the meantime. If a check has brought a newer response, the next long poll has the old
// epoch, and returns at once.
func (w *Watcher) longPoll(ctx context.Context, epoch string) (Report, error) {
	polling, abandon := context.WithCancel(ctx)
	defer abandon()
	if w.prober.isNode.Load() { // any other backend may take its time
		w.mu.Lock()
		w.abandon = abandon
		w.mu.Unlock()
	}
	r, err := w.prober.Role(polling, epoch, longPollTime)
	w.mu.Lock()
	defer w.mu.Unlock()
	if polling.Err() != nil {
		return Report{}, errAbandoned
	}
	if err == nil {
		w.take(r, 0)
	}
	return r, err
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
