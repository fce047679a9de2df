package consensus

import (
	"context"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// The rules in this file are explained under "Rival clusters" and "Successor clusters" in
// docs/internals/consensus.md.

const (
	rivalCheckInterval = time.Second     // how often a minority of the listed nodes looks for rivals
	rivalGracePeriod   = 4 * time.Second // how long a rival must be gone, so that a restart doesn't count
)

const lookingForRivals = "it is checking that the other listed nodes don't run another cluster"

// yieldToPredecessor rejects the data directory of a restored or recovered cluster that has never
// served, if the cluster that it would replace has resumed. It must be called before the port accepts
// connections, because a handshake would fence that cluster.
func (g *Group) yieldToPredecessor() error {
	if !g.dir.Identity().Unserved {
		return nil
	}

	if old := g.joiner.ResumedPredecessor(g.ctx); old != nil {
		g.rejectDataDir(fmt.Errorf("%w: %s belongs to cluster %s, which has had a leader since", errPredecessorResumed, old.Name, old.Cluster))
	}
	return context.Cause(g.ctx)
}

// recordLeaderAt notes that the cluster had a leader at t. Only one goroutine calls it at a time.
func (g *Group) recordLeaderAt(t time.Time) {
	g.ledAt.Store(max(g.ledAt.Load(), uint64(max(0, t.UnixMicro()))))
}

// isLookingForRivals reports whether this node must not serve yet because it may have a rival. raft
// can win an election while the first check is waiting for a node that hangs.
func (g *Group) isLookingForRivals() bool {
	select {
	case <-g.rivalsKnown:
		return false
	default:
		return g.joiner.IsMinority() // the member list can arrive during the first check
	}
}

// awaitRivalsKnown waits for the first check for rivals, whose requests all have timeouts.
func (g *Group) awaitRivalsKnown(ctx context.Context) error {
	if !g.isLookingForRivals() {
		return nil
	}

	select {
	case <-g.rivalsKnown:
		return nil
	case <-g.ctx.Done():
		return ErrClosed
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// A rivalWatch keeps a node out of service while its cluster is a minority that has a rival.
type rivalWatch struct {
	group  *Group
	rivals []membership.Neighbour
	seenAt time.Time // when rivals was last confirmed
}

// run repeats check until the node stops.
func (w *rivalWatch) run() {
	g := w.group
	for clock.Sleep(g.ctx, rivalCheckInterval) {
		if err := w.check(); err != nil && g.ctx.Err() == nil {
			g.Fail(err)
		}
	}
}

// check takes the node out of service if its cluster has a rival, and back into service if not.
func (w *rivalWatch) check() error {
	g := w.group
	if g.joiner.IsMinority() {
		if rivals := w.look(); len(rivals) > 0 {
			g.standing.Set(standing.Rival, rivalReason(g.Cluster(), rivals[0]))
			return nil
		}
	}
	if g.ctx.Err() != nil { // the requests were cancelled, so silence means nothing
		return context.Cause(g.ctx)
	}

	if err := g.dir.Update((*datadir.Identity).MarkServed); err != nil {
		return err
	}
	g.standing.Set(standing.Rival, "")
	return nil
}

// look returns the rivals that were seen within rivalGracePeriod.
func (w *rivalWatch) look() []membership.Neighbour {
	if rivals := w.group.joiner.Rivals(w.rivals); len(rivals) > 0 {
		w.rivals = rivals
		w.seenAt = clock.Now()
	} else if time.Since(w.seenAt) >= rivalGracePeriod {
		w.rivals = nil
	}
	return w.rivals
}

func rivalReason(cluster string, rival membership.Neighbour) string {
	return fmt.Sprintf("its cluster %s has only a minority of the listed nodes, and %s runs cluster %s, so both would accept writes. "+
		`Save each side's data with "backup --stale" and decide which to keep. `+
		"Then stop the other side's nodes, move their data aside and start them again. If their hosts are gone, restart this node. "+
		"To keep both clusters, list only its own nodes in each one's settings",
		cluster, rival.Name, rival.Cluster)
}
