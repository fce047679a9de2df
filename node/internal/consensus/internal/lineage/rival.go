package lineage

import (
	"context"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
)

const (
	rivalCheckInterval = time.Second     // how often a minority of the listed nodes looks for rivals
	rivalGracePeriod   = 4 * time.Second // how long a rival must be gone, so that a restart doesn't count
)

const lookingForRivals = "it is checking that the other listed nodes don't run another cluster"

// isLookingForRivals reports whether this node must not serve yet because it may have a rival. raft
// can win an election while the first check is waiting for a node that hangs.
func (g *Guard) isLookingForRivals() bool {
	select {
	case <-g.rivalsKnown:
		return false
	default:
		return g.viewpoint().MustLook() // the member list can arrive during the first check
	}
}

// AwaitRivalsKnown waits for the first check for rivals, whose requests all have timeouts.
func (g *Guard) AwaitRivalsKnown(ctx context.Context) error {
	if !g.isLookingForRivals() {
		return nil
	}

	select {
	case <-g.rivalsKnown:
		return nil
	case <-g.Ctx.Done():
		return outcome.ErrClosed
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// CheckRivals makes the first check for rivals. Until it returns, a node that may have one does not
// serve.
func (g *Guard) CheckRivals() error {
	if err := g.check(); err != nil {
		return err
	}
	close(g.rivalsKnown)
	return nil
}

// Run repeats the check for rivals until the node stops.
func (g *Guard) Run() {
	for clock.Sleep(g.Ctx, rivalCheckInterval) {
		if err := g.check(); err != nil && g.Ctx.Err() == nil {
			g.cfg.Fail(err)
		}
	}
}

// check takes the node out of service if its cluster has a rival, and back into service if not.
func (g *Guard) check() error {
	if g.viewpoint().MustLook() {
		// The members may change while we wait for the answers.
		if rivals := g.look(); len(rivals) > 0 && g.viewpoint().MustLook() {
			g.cfg.Standing.Set(standing.Rival, rivalReason(g.cfg.Dir.Identity().Cluster, rivals[0]))
			return nil
		}
	}
	if g.Ctx.Err() != nil { // the requests were cancelled, so silence means nothing
		return context.Cause(g.Ctx)
	}

	if err := g.markServed(); err != nil {
		return err
	}
	g.cfg.Standing.Set(standing.Rival, "")
	return nil
}

// look returns the rivals that were seen within rivalGracePeriod.
func (g *Guard) look() []membership.Neighbour {
	if rivals := g.findRivals(g.rivals); len(rivals) > 0 {
		g.rivals = rivals
		g.seenAt = clock.Now()
	} else if time.Since(g.seenAt) >= rivalGracePeriod {
		g.rivals = nil
	}
	return g.rivals
}

func rivalReason(cluster string, rival membership.Neighbour) string {
	return fmt.Sprintf("its cluster %s has only a minority of the listed nodes, and %s runs cluster %s, so both would accept writes. "+
		`Save each side's data with "backup --stale" and decide which to keep. `+
		"Then stop the other side's nodes, move their data aside and start them again. If their hosts are gone, restart this node. "+
		"To keep both clusters, list only its own nodes in each one's settings",
		cluster, rival.Name, rival.Cluster)
}
