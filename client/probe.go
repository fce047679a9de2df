package client

import (
	"context"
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

// probeGate limits what a busy client sends after a failure. A few calls are sent alone as probes,
// and the rest wait until one of them is served.
//
// Retrying every call alone would cost many times as much as the batches did, mostly in new
// connections. A busy client would fall so far behind that its next batches were overdue too, and
// it would never catch up. The gate applies to calls of a kind that can be batched:
//
//   - Up to 16 calls per address and direction are sent alone, as probes. A server holds them until
//     it has a leader, and they can be withdrawn. A probe stops counting after 250 ms, because it
//     may be stuck on a dead connection.
//   - The other calls wait in the client, where they cost nothing and cannot be left in doubt. A
//     wait that reaches the progress limit counts as an attempt that timed out without being sent.
//   - When a probe is served, all waiting calls are batched and sent to the address that served it.
//     A backlog therefore takes one more round trip, whereas a plain limit on retries would drain
//     it at 16 calls per round trip.
//
// New calls pass through the gate too, from when the client gives up on an address, or a server
// cannot execute a batch of writes, until a call is served again. Calls made during an outage can
// therefore tell that they were never sent.
type probeGate struct {
	turns []semaphore

	mu     sync.Mutex
	served chan struct{} // closed and replaced whenever a probe is served
}

func newProbeGate(servers int) *probeGate {
	return &probeGate{turns: newSemaphores(servers, maxProbes), served: make(chan struct{})}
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
	if turns.tryAcquire() {
		return rt.probe(ctx)
	}

	// If a write's outcome is still known, stop waiting while there is time to withdraw it.
	if r.isWrite && rt.doubtErr == nil && time.Until(r.deadline) > 2*minWithdrawLead {
		rt.minAttemptTime = max(rt.minAttemptTime, 2*minWithdrawLead)
	}

	unsent := noTurn()
	switch rt.awaitTurn(ctx, turns, served) {
	case gotTurn:
		return rt.probe(ctx)
	case woken:
		rt.server = rt.client.rotation.first()
		return rt.attemptInBatch(ctx)
	default:
		return unsent
	}
}

// probe sends the call alone, and then gives up the turn that the caller has acquired.
func (rt *retrier) probe(ctx context.Context) attemptResult {
	gate := rt.req.batcher.probes
	release := gate.turns[rt.server].releaseWithin(probeTurn)
	defer release()

	result := rt.attemptAlone(ctx)
	if !isRetryable(result.resp.status) {
		// Switch addresses first, so that the waiting calls follow.
		failedOver := rt.lastErr != nil
		rt.client.rotation.recordServed(rt.server, failedOver)
		gate.notifyServed()
	}
	return result
}
