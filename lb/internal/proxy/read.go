package proxy

import (
	"cmp"
	"errors"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/upstream"
	"github.com/valyala/fasthttp"
)

var (
	// errCannotServe aborts a read attempt whose backend can no longer serve reads.
	errCannotServe = errors.New("the backend is failing its checks or can no longer serve reads, and other backends can")
	// errBackendHung aborts a read attempt whose backend has stopped responding.
	errBackendHung = errors.New("the backend is not responding to any requests, including the balancer's probe")
	// errDraining aborts a long poll's attempt so that the retry can ask for an immediate response.
	errDraining = errors.New("the balancer is draining")
)

// A backendSource is what a readPolicy needs to know about the backends. Only tests use one other than
// routing.Registry.
type backendSource interface {
	View() *routing.View
	Probe(backend *routing.Backend, timeout time.Duration)
}

// A readPolicy spreads reads over the readers, and moves a read if its backend fails.
//
// A long poll is a node API read that blocks until something changes. If it fails over, the next node
// waits only for the time that remains.
//
// While no node is ready, a read that accepts stale data is offered once to each of the most up-to-date
// nodes.
type readPolicy struct {
	proxy    *Proxy
	backends backendSource
	req      *request
	waiter   *waiter
	history  history

	deadline   time.Time          // covers all attempts and holds
	tried      []*routing.Backend // backends tried since the read was last held
	triedBuf   [4]*routing.Backend
	triedSince time.Time // when tried was last reset
	isCounted  bool      // in Proxy.keyReads

	isStaleAttempt bool               // the last attempt started while no node was ready
	triedStale     []*routing.Backend // backends tried while they were not ready
	waitedStale    time.Duration      // time spent on those attempts, which counts as held

	heldEarlier  time.Duration // time that a long poll was held during earlier outages
	cutPollShort bool          // shutting down, so the long poll must return immediately
}

func (p *readPolicy) start(proxy *Proxy, backends backendSource, req *request, w *waiter) {
	now := time.Now()
	*p = readPolicy{
		proxy: proxy, backends: backends, req: req, waiter: w,
		deadline: now.Add(req.timeout), triedSince: now, isCounted: req.isKeyRead,
	}
	p.tried = p.triedBuf[:0]
	if p.isCounted {
		proxy.keyReads.Add(1)
	}
}

func (p *readPolicy) pick(view *routing.View) *routing.Backend {
	if len(p.tried) > 0 {
		return p.pickAlternative(view)
	}
	return p.takeTurn(view)
}

// takeTurn picks a reader and advances the round robin.
func (p *readPolicy) takeTurn(view *routing.View) *routing.Backend {
	return p.pickReader(view, p.proxy.Registry.RoundRobin.Next(p.runLength(view)))
}

// pickReader returns an untried backend that could serve the read, or nil if there is none.
func (p *readPolicy) pickReader(view *routing.View, turn uint64) *routing.Backend {
	if p.needsStaleReader(view) {
		return view.ForStaleReads().PickReader(p.req.endpoint, turn, p.triedStale)
	}
	if p.req.isWatch {
		return pickForWatch(view, turn, p.tried)
	}
	return view.PickReader(p.req.endpoint, turn, p.tried)
}

// needsStaleReader reports whether no node is ready, but the read does not need one that is.
func (p *readPolicy) needsStaleReader(view *routing.View) bool {
	return len(view.Readers) == 0 && p.req.target == upstream.NodeAPI && acceptsStaleData(&p.req.out.Client.Head)
}

// pickAlternative returns a reader on which a failed read can be retried immediately, if there is one.
func (p *readPolicy) pickAlternative(view *routing.View) *routing.Backend {
	return p.pickReader(view, p.proxy.Registry.RoundRobin.Current())
}

// runLength returns how many consecutive reads to send to the same node. Back-to-back key reads on
// a mux share system calls at both ends. A run is limited to one node's share of the key reads in
// flight, so that all the nodes stay busy.
func (p *readPolicy) runLength(view *routing.View) int {
	if !p.req.isKeyRead || len(view.Readers) == 0 {
		return 1
	}
	return int(p.proxy.keyReads.Load()) / len(view.Readers)
}

// hasOtherReader reports whether there is an untried backend that could serve the read. Hung
// backends do not count, or the read would be executed by every node when all of them are slow.
func (p *readPolicy) hasOtherReader(view *routing.View) bool {
	other := p.pickReader(view, 0)
	return other != nil && !other.Outlier.Hung()
}

// holdUntil doesn't count the time spent in backends towards the hold timeout. Connection attempts do
// count, and may have used it up.
func (p *readPolicy) holdUntil(now time.Time) (time.Time, bool) {
	remaining := p.req.holdTimeout - (p.waiter.held - p.heldEarlier) - p.waitedStale
	return earlier(p.deadline, now.Add(remaining)), remaining >= 0
}

// pickHeld gives every backend another chance to serve the read, except those that have only just lost
// it and may still be crashing.
func (p *readPolicy) pickHeld(view *routing.View, now time.Time) (*routing.Backend, bool) {
	p.triedSince = now
	p.tried = p.tried[:0]
	for _, l := range p.history.losses {
		if now.Before(l.over) {
			p.tried = append(p.tried, l.backend)
		}
	}
	return p.takeTurn(view), false
}

func (p *readPolicy) begin(backend *routing.Backend) (upstream.Order, waitResult) {
	p.tried = append(p.tried, backend)
	view := p.backends.View()
	p.isStaleAttempt = p.needsStaleReader(view)
	if p.isStaleAttempt {
		p.triedStale = append(p.triedStale, backend)
	}

	settings := p.req.settings
	order := upstream.Order{Backend: backend, Start: time.Now(), Deadline: p.deadline, ConnectTimeout: settings.ConnectTimeout}

	// If another node could serve the read, a slow dial is given no more time than an unresponsive node.
	if p.req.target == upstream.NodeAPI && p.hasOtherReader(view) {
		order.ConnectTimeout = min(settings.ConnectTimeout, settings.ReadAttemptTimeout)
	}

	order.Elapsed = order.Start.Sub(p.req.arrived)
	order.Waited = order.Elapsed
	if p.cutPollShort {
		order.Waited = protocol.MaxWait
	}
	return order, waitReady
}

// Abandon implements upstream.Watcher.
func (p *readPolicy) Abandon(pending upstream.Pending) error {
	if p.req.isStreamed { // the body cannot be resent
		return nil
	}

	// Another service would be just as slow on another backend, and cannot be probed.
	if p.req.target != upstream.Service {
		backendErr := p.checkBackend(pending)
		drainErr := p.checkStopping(pending.Now)
		if err := cmp.Or(backendErr, drainErr); err != nil {
			return err
		}
	}

	// Move a stranded read only once, because it may be what keeps a single-threaded backend from
	// answering its checks.
	if isStranded(p.req, pending) && !p.history.sent && p.hasOtherReader(pending.View) {
		return upstream.ErrStranded
	}
	return nil
}

// checkBackend returns an error if a read that is pending on a node should fail over.
func (p *readPolicy) checkBackend(pending upstream.Pending) error {
	backend := pending.Backend

	// A stale read leaves a frozen node even if there is no other, so that the hold timeout applies to it.
	view := pending.View
	if p.needsStaleReader(view) {
		view = view.ForStaleReads()
	}

	read := retry.PendingRead{
		Unusable:       view.ShouldMoveRead(backend) || (p.isStaleAttempt && backend.UnresponsiveFor(0)),
		Receiving:      pending.Receiving,
		HasAlternative: p.hasOtherReader(pending.View),
		Age:            pending.Age,
		Idle:           pending.Idle,
		ProbeAge:       backend.Outlier.ProbeAge(pending.Now),
		AttemptTimeout: backend.Timeouts.Raise(p.req.settings.ReadAttemptTimeout),
	}
	if p.req.pollWait > 0 {
		// Older reads are given longer because failing over would repeat more work, but a long
		// poll's age is just time spent waiting.
		read.Age = 0
	}

	switch read.Next() {
	case retry.StepProbe:
		p.backends.Probe(backend, read.HungAfter())
	case retry.StepFailOver:
		p.proxy.Traffic.ReadFailovers.Add(1)
		return errCannotServe
	case retry.StepHung:
		p.proxy.Traffic.ReadFailovers.Add(1)
		return errBackendHung
	}
	return nil
}

// checkStopping returns errDraining, at most once per request, if the balancer is shutting down
// during a long poll. While the listener is still open, each poll is first allowed to run for
// upstream.PollCheckInterval. Clients poll again immediately, so they would otherwise spin.
func (p *readPolicy) checkStopping(now time.Time) error {
	if p.req.pollWait == 0 || p.cutPollShort || !p.proxy.Stopping.Load() {
		return nil
	}
	if !p.req.out.Client.IsClosing() && now.Sub(p.req.arrived) < upstream.PollCheckInterval {
		return nil
	}

	p.cutPollShort = true
	return errDraining
}

func (p *readPolicy) next(result upstream.Result) retry.Verdict {
	if result.Succeeded() { // fast path: avoid reading the clock and picking an alternative
		return retry.Forward
	}

	// Any rejection may be the result of a failover since the read was sent to the backends in p.tried.
	// After a 410, the node that still has the changes may be one that the failover made us skip. The
	// exception is an overload, which retrying would make worse.
	view := p.backends.View()
	rejected := result.Unavailable || (result.Status == fasthttp.StatusGone && p.req.target == upstream.NodeAPI)
	unstable := p.isStaleAttempt || !view.HasStableLeaderSince(p.triedSince)
	if rejected && result.Code != protocol.CodeOverloaded && unstable {
		result.Unready = true
	}
	if p.isStaleAttempt && result.Kind != retry.Unreachable { // the waiter counts connection attempts
		p.waitedStale += time.Since(result.Start)
	}
	p.resetPollRetries(&result)

	s := p.history.add(p.req, &result, 0)
	s.HasAlternative = p.pickAlternative(view) != nil
	s.HasTime = time.Now().Before(p.deadline) // holdUntil separately enforces the hold timeout
	return retry.Decide(s)
}

// resetPollRetries makes a long poll's retries start over if the last attempt lasted a while. This
// lets one poll survive many failovers. A rejection that is unrelated to a failover resets nothing, or
// the poll would circulate among nodes that are slow to reject it.
func (p *readPolicy) resetPollRetries(result *upstream.Result) {
	interrupted := result.Kind != retry.Responded || result.Unready
	if p.req.pollWait == 0 || !interrupted || time.Since(result.Start) < checkInterval {
		return
	}

	p.tried = append(p.tried[:0], result.Backend)
	p.triedSince = result.Start
	p.waiter.resetBackoff()
	p.history.forgetLosses()
	if result.Sent { // a slow dial does not mean that the previous outage is over
		p.heldEarlier = p.waiter.held
	}
}

func (p *readPolicy) summary() summary { return summary{readDeadline: p.deadline} }

func (p *readPolicy) release() {
	if p.isCounted {
		p.isCounted = false
		p.proxy.keyReads.Add(-1)
	}
}
