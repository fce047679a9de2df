package client

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	// maxProbes is how many probes a batcher sends to one address at a time.
	maxProbes = 16

	// probeTurn is how long a probe counts towards maxProbes. Without it, probes on dead connections
	// would keep the client from noticing that the server is back.
	probeTurn = 250 * time.Millisecond
)

var errNoTurn = fmt.Errorf("not sent, because other calls got %w", errAttemptTimeout)

// probeGate limits what a busy client sends after a failure. A few calls are sent alone as probes,
// and the rest wait until one of them is served. DESIGN.md explains why.
type probeGate struct {
	turns []chan struct{} // a semaphore for each of Client.urls

	mu     sync.Mutex
	served chan struct{} // closed and replaced whenever a probe is served
}

func newProbeGate(servers int) *probeGate {
	g := &probeGate{served: make(chan struct{})}
	for range servers {
		g.turns = append(g.turns, make(chan struct{}, maxProbes))
	}
	return g
}

// nextServed returns a channel that is closed when the next probe is served.
func (g *probeGate) nextServed() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.served
}

// notifyServed wakes the calls that are waiting.
func (g *probeGate) notifyServed() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.served)
	g.served = make(chan struct{})
}

// probeOrWait makes an attempt after a failure. If there are already enough probes, the call waits
// for its turn, or until one of them is served and it can join a batch.
func (rt *retrier) probeOrWait(ctx context.Context) attemptResult {
	r, gate := &rt.req, rt.req.batcher.probes
	turns, served := gate.turns[rt.server], gate.nextServed()
	select {
	case turns <- struct{}{}:
		return rt.probe(ctx)
	default:
	}

	// If a write's outcome is still known, stop waiting while there is time to withdraw it.
	if r.isWrite && rt.doubtErr == nil && time.Until(r.deadline) > 2*minWithdrawLead {
		rt.minAttemptTime = max(rt.minAttemptTime, 2*minWithdrawLead)
	}
	timeout := time.NewTimer(min(r.progressLimit, time.Until(r.deadline)-rt.minAttemptTime))
	defer timeout.Stop()

	unsent := attemptResult{err: errNoTurn}
	unsent.resp.delivery = delivery{unsent: true, waitingSince: time.Now()}
	select {
	case turns <- struct{}{}:
		if rt.canStartAttempt(ctx) {
			return rt.probe(ctx)
		}
		<-turns
	case <-served:
		if rt.canStartAttempt(ctx) {
			rt.server = rt.client.rotation.first()
			return rt.attemptInBatch(ctx)
		}
	case <-timeout.C:
	case <-ctx.Done():
	}
	return unsent
}

// probe sends the call alone, and then gives up the turn that the caller has acquired.
func (rt *retrier) probe(ctx context.Context) attemptResult {
	gate := rt.req.batcher.probes
	turns := gate.turns[rt.server]
	turn := time.AfterFunc(probeTurn, func() { <-turns })

	result := rt.attemptAlone(ctx)
	if !isRetryable(result.resp.status) {
		// Switch addresses first, so that the waiting calls follow.
		failedOver := rt.lastErr != nil
		rt.client.rotation.recordServed(rt.server, failedOver)
		gate.notifyServed()
	}

	if turn.Stop() {
		<-turns
	}
	return result
}
