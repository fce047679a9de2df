package proxy

import (
	"bytes"
	"errors"
	"net/url"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/policy"
)

// A long poll is a read of the nodes' API that waits for a change. It has a connection of its own,
// and moves to another node with the time that it has left.

// pollCheckInterval is the time between two checks of a long poll. There may be thousands of them.
const pollCheckInterval = 400 * time.Millisecond

// errDraining ends an attempt of a long poll, so that the next one can ask for a response immediately.
var errDraining = errors.New("the balancer is draining")

// pollTime returns how long a request may wait for a change, or 0 if it is no long poll.
func pollTime(api policy.API, target []byte) time.Duration {
	_, query, _ := bytes.Cut(target, []byte("?"))
	isRead := api == policy.APIKey || api == policy.APIScan
	if !isRead || !bytes.Contains(query, []byte(protocol.ArgWait)) {
		return 0
	}
	values, _ := url.ParseQuery(string(query)) // the node reports errors
	wait, _ := protocol.ParseWait(values.Get(protocol.ArgWait))
	return wait
}

// waitedMillis returns the value of protocol.HeaderWaited for the next attempt of a long poll.
func (x *exchange) waitedMillis() uint64 {
	if x.mustEndPoll {
		return uint64(protocol.MaxWait.Milliseconds())
	}
	return uint64(x.attempt.began.Sub(x.record.Start).Milliseconds())
}

// checkDrain returns errDraining once, if the balancer stops during a long poll. While the port is
// open, a poll may first wait for pollCheckInterval, because its client sends the next one immediately.
func (x *exchange) checkDrain(now time.Time) error {
	if x.pollTime == 0 || x.mustEndPoll || !x.proxy.IsStopping.Load() {
		return nil
	}
	if !x.client.IsClosing() && now.Sub(x.record.Start) < pollCheckInterval {
		return nil
	}
	x.mustEndPoll = true
	return errDraining
}

// forgetFailures resets the backends that a long poll has tried, and its backoff, once it has waited
// at a node for a while. A long poll may live through many failovers.
func (x *exchange) forgetFailures() {
	if x.pollTime > 0 && time.Since(x.attempt.began) >= checkInterval {
		x.buffers.tried = append(x.buffers.tried[:0], x.attempt.backend)
		x.holding.holds = 0
	}
}
