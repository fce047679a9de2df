package proxy

import (
	"errors"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// A long poll is a node API read that blocks until something changes. It always uses a dedicated
// connection. If it fails over, the next node waits only for the time that remains.

// errDraining aborts a long poll's attempt so that the retry can ask for an immediate response.
var errDraining = errors.New("the balancer is draining")

// waited returns the value of protocol.HeaderWaited for the next attempt of a long poll.
func (x *exchange) waited() time.Duration {
	if x.cutPollShort {
		return protocol.MaxWait
	}
	return x.attempt.start.Sub(x.req.arrived)
}

// checkStopping returns errDraining, at most once per request, if the balancer is shutting down
// during a long poll. While the listener is still open, each poll is first allowed to run for
// upstream.PollCheckInterval. Clients poll again immediately, so they would otherwise spin.
func (x *exchange) checkStopping(now time.Time) error {
	if x.req.pollWait == 0 || x.cutPollShort || !x.proxy.Stopping.Load() {
		return nil
	}
	if !x.req.out.Client.IsClosing() && now.Sub(x.req.arrived) < upstream.PollCheckInterval {
		return nil
	}

	x.cutPollShort = true
	return errDraining
}

// resetPollRetries makes a long poll's retries start over if the last attempt lasted a while. This
// lets one poll survive many failovers. A rejection that is unrelated to a failover resets nothing, or
// the poll would circulate among nodes that are slow to reject it.
func (x *exchange) resetPollRetries(result retry.Attempt) {
	interrupted := result.Kind != retry.Responded || result.Unready
	if x.req.pollWait == 0 || !interrupted || time.Since(x.attempt.start) < checkInterval {
		return
	}

	x.buffers.tried = append(x.buffers.tried[:0], x.attempt.backend)
	x.holding.triedSince = x.attempt.start
	x.holding.holds = 0
	x.forgetLosses()
	if result.Sent { // a slow dial does not mean that the previous outage is over
		x.holding.heldEarlier = x.record.Held
	}
}
