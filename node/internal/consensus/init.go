package consensus

import (
	"context"
	"fmt"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/validate"
)

// Init creates the cluster from the nodes in Config.InitialCluster, and waits until this node is
// ready. It can be called on any of them.
//
// It fails with the ChangeCode cluster_exists if a listed node has data or is configured with
// StateExisting, and with nodes_missing if one does not respond or lists other nodes. If ctx is done
// after those checks, the error wraps ErrOutcomeUnknown.
func (g *Group) Init(ctx context.Context) error {
	if err := validate.Context(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // withdraws the request

	if err := g.joiner.RequestBootstrap(ctx); err != nil {
		return err
	}

	for r := g.Report(); !r.Ready; r = g.Report() {
		select {
		case <-g.Changed(r.Epoch):
		case <-g.ctx.Done():
			return outcome.Unknown(ErrClosed)
		case <-ctx.Done():
			return outcome.Unknown(fmt.Errorf("%s is not ready yet: %s", r.ID, g.Report().Reason))
		}
	}
	return nil
}
