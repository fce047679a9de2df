package consensus

import "context"

// HasFormat reports whether this node's state has reached format. A leader that is about to raise the format
// does that first, so that a new cluster's first requests are treated like all later ones.
func (g *Group) HasFormat(ctx context.Context, format uint64) bool {
	if c := g.running.Load(); c != nil && g.fsm.Format.Load() < format {
		c.reconfigurer.AwaitFormat(ctx, format)
	}
	return g.fsm.Format.Load() >= format
}
