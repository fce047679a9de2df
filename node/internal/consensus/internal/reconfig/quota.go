package reconfig

import (
	"cmp"
	"context"

	"github.com/dengine/dengine/node/internal/kv"
	"go.uber.org/zap"
)

// adjustQuota updates the replicated quota to reflect the leader's settings and the voters' memory
// limits.
func (r *Reconfigurer) adjustQuota(ctx context.Context) {
	if _, isLeader := r.Replica.LeaderTerm(); !isLeader {
		return
	}

	_, current := r.Replica.FSM.DataAndQuota()
	memory := r.MemoryBytes
	for _, id := range r.Replica.Voters() {
		if id != r.Replica.Self {
			// Fall back to the previous minimum for a voter we haven't reached, since it may be the
			// one with the least memory.
			memory = min(memory, cmp.Or(r.PeerProgress.Memory(id), current.Memory, memory))
		}
	}
	next := kv.Quota{MaxDataBytes: cmp.Or(r.MaxDataBytes, memory/kv.DataDivisor), Memory: memory}
	if next == current {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, r.WriteTimeout)
	defer cancel()
	// If this fails, the next membership check will retry.
	if _, err := r.Proposer.Propose(ctx, &kv.Command{Op: kv.OpQuota, Quota: next}); err == nil {
		r.Logger.Info("set the data quota", zap.Uint64("max_data_bytes", next.MaxDataBytes), zap.Uint64("smallest_memory_limit", memory))
	}
}
