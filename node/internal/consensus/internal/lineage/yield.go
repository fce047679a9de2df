package lineage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// A restored or recovered cluster that has not acted yet (see BeforeActing) has nothing to lose, whereas
// a predecessor that has resumed may have acknowledged new writes. The successor therefore asks when it
// starts, and again before it fences anyone, because the old nodes may have been down the first time.

const (
	predecessorLoadTimeout  = 2 * time.Minute // how long to wait for an old node to load its log
	predecessorPollInterval = 20 * time.Millisecond
)

var errAskingPredecessor = errors.New("this node is checking whether the cluster that it replaces has resumed")

// BeforeSuccession returns an error if this node must not prove its succession to an old node that has
// called it. It implements peer.Config.BeforeSuccession.
func (g *Guard) BeforeSuccession() error {
	if !g.mayYield.Load() {
		return nil
	}

	// One check is enough, because the node then either acts or stops.
	if g.askedPredecessor.CompareAndSwap(false, true) {
		defer close(g.successionKnown)
		if err := g.yieldToPredecessor(func(string) {}); err != nil {
			return err
		}
		return g.BeforeActing()
	}

	select {
	case <-g.successionKnown:
	case <-g.Ctx.Done():
	case <-time.After(g.Timeout): // the caller has given up, and will call again
	}
	if g.mayYield.Load() {
		return errAskingPredecessor
	}
	return nil
}

// yieldToPredecessor rejects the data directory of a successor that has not acted yet, if the cluster
// that it would replace has resumed. It returns an error if the node is stopping.
func (g *Guard) yieldToPredecessor(setWaitReason func(string)) error {
	ctx, cancel := context.WithTimeout(g.Ctx, predecessorLoadTimeout)
	defer cancel()

	for delay := predecessorPollInterval; g.mayYield.Load(); delay = min(delay+predecessorPollInterval, time.Second) {
		old, certain := g.resumedPredecessor()
		if old != nil {
			g.yield(fmt.Errorf("%w: %s belongs to cluster %s, which has had a leader since", errPredecessorResumed, old.Name, old.Cluster))
		}
		if certain {
			break
		}

		setWaitReason("it is waiting for a node of the cluster that it replaces to load its log")
		if !clock.Sleep(ctx, delay) {
			break
		}
	}
	return context.Cause(g.Ctx)
}
