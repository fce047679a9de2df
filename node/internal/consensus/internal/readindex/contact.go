package readindex

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
)

// A node is out of touch after contactTimeouts times Config.RequestTimeout, or as many seconds if that
// is longer, plus contactDelays times the network's usual delay. An ordinary election is over sooner.
const (
	contactTimeouts = 3
	contactDelays   = 4
)

// contact notices when this node has lost touch with its cluster, for reads that wait for a change
// and would otherwise take the silence to mean that there is none.
//
// It goes by the node's freshness rather than its role, so one rule covers a lost leader, a lost
// majority, a link that works in one direction, a follower that lags and a paused process.
type contact struct {
	reader *Reader

	mu        sync.Mutex
	ctx       context.Context  // nil until the first call to InTouch
	lastProof time.Time        // asOf of the newest proof
	delays    [2]time.Duration // how old the last two proofs were when they arrived
}

// InTouch returns a context that is cancelled once this node has been unable to prove that its state
// is current for about 3 s, or when it stops. All callers share it. After a cancellation, the next
// caller gets a new one with the full timeout.
func (r *Reader) InTouch() context.Context {
	c := &r.contact
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx != nil && c.ctx.Err() == nil {
		return c.ctx
	}

	ctx, cancel := context.WithCancelCause(context.Background())
	c.ctx = ctx
	if !r.Tasks.Go(func() { cancel(c.awaitLoss()) }) {
		cancel(outcome.ErrClosed)
	}
	return ctx
}

// awaitLoss blocks until the node has lost touch or stopped, and returns the cause.
func (c *contact) awaitLoss() error {
	r := c.reader
	since := clock.Now()
	for r.Ctx.Err() == nil {
		if asOf := r.Freshness.asOf.Load(); asOf != nil {
			since = clock.Later(since, *asOf)
		}

		timeout := c.timeout()
		switch age := time.Since(since); {
		case age >= timeout:
			return outcome.NoLeader(fmt.Errorf("this node has been out of touch with its cluster for %.1f s", age.Seconds()))
		case age < timeout/2:
			clock.Sleep(r.Ctx, timeout/2-age)
		default:
			c.renew(timeout - age)
		}
	}
	return outcome.ErrClosed
}

// renew tries to renew the node's freshness within limit. A new leader's first proof may be a while
// in coming, whereas a read succeeds as soon as there is a leader.
func (c *contact) renew(limit time.Duration) {
	ctx, cancel := context.WithTimeout(c.reader.Ctx, limit)
	defer cancel()
	if c.reader.AwaitReadIndex(ctx) != nil {
		clock.Sleep(ctx, maxBackoff)
	}
}

// timeout returns how old the node's freshness may get. It uses the smaller of two delays, because
// a pause makes a single proof late.
func (c *contact) timeout() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return contactTimeouts*max(time.Second, c.reader.RequestTimeout) + contactDelays*min(c.delays[0], c.delays[1])
}

// recordProof notes how long p took to arrive. A leader that has lost its majority repeats its last
// proof, whose age says nothing about the network.
func (c *contact) recordProof(p proof) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.asOf.After(c.lastProof) {
		c.lastProof = p.asOf
		c.delays = [2]time.Duration{time.Since(p.asOf), c.delays[0]}
	}
}
