package lineage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"go.uber.org/zap"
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

	select {
	case g.askingPredecessor <- struct{}{}:
		defer func() { <-g.askingPredecessor }()
	case <-time.After(g.Timeout): // the caller has given up, and will call again
		return errAskingPredecessor
	}

	heard, err := g.yieldToPredecessor(func(string) {})
	if err != nil {
		return err
	}

	// A fence spreads among the old nodes, and any that has not answered may know of a resumption. If none
	// has, we don't even know the caller.
	unheard := g.viewpoint().Unheard(heard)
	if g.mayYield.Load() && (len(unheard) > 0 || len(heard) == 0) {
		g.minuteLog.Warn("not fencing an old node until every node has answered or a client writes here, because its cluster may have resumed; "+
			`see "Old nodes that return" in docs/operating/fences.md`, zap.Strings("unanswered", unheard))
		return errAskingPredecessor
	}
	return g.BeforeActing()
}

// yieldToPredecessor rejects the data directory of a successor that has not acted yet, if the cluster
// that it would replace has resumed. It returns the nodes that answered, and an error if this one is
// stopping.
func (g *Guard) yieldToPredecessor(setWaitReason func(string)) (others []membership.Neighbour, err error) {
	ctx, cancel := context.WithTimeout(g.Ctx, predecessorLoadTimeout)
	defer cancel()

	for delay := predecessorPollInterval; g.mayYield.Load(); delay = min(delay+predecessorPollInterval, time.Second) {
		others = g.askPredecessor()
		old, certain := g.viewpoint().ResumedPredecessor(others)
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
	return others, context.Cause(g.Ctx)
}
