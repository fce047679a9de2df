package reconfig

import (
	"context"
	"time"
)

// rollCallTimeout allows for a slow link, but lets a node answer before the members command gives up
// on it.
const rollCallTimeout = time.Second

// IsServing asks a member whether it is the primary or is following this node, in term.
func (r *Reconfigurer) IsServing(ctx context.Context, id string, term uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, rollCallTimeout)
	defer cancel()

	status, err := statusRPC.Call(ctx, r.Port, id, struct{}{})
	return err == nil && status.Term == term && (status.IsLeader || status.LeaderID == string(r.Replica.Self))
}
