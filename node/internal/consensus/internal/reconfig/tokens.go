package reconfig

import (
	"context"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// adjustTokens makes the cluster require tokens once every member has a tokens file, and stops that once
// every member is configured to do without. It blocks membership changes while it runs, because a new
// member might disagree.
func (r *Reconfigurer) adjustTokens(ctx context.Context) {
	required := !r.Replica.FSM.RequiresTokens.Load() // what the entry would say
	agrees := func(s Status) bool { return (required && s.TokensFile) || (!required && s.NoTokens) }
	self := Status{TokensFile: r.Role.TokensFile, NoTokens: r.Role.NoTokens}
	if _, isLeader := r.Replica.LeaderTerm(); !isLeader || !agrees(self) {
		return
	}

	if r.CheckFormat(kv.Format10) != nil || len(r.membersBlockingFormat(kv.Format10)) > 0 {
		// The members usually respond to a new leader within moments, and a short-lived cluster
		// might be stopped before the next regular check.
		if time.Since(r.Elections.ElectedAt()) < r.Timeouts.Heartbeat {
			time.AfterFunc(progressInterval, r.CheckNow)
		}
		return
	}

	select {
	case r.changeLock <- struct{}{}:
		defer func() { <-r.changeLock }()
	case <-ctx.Done():
		return
	}

	for _, m := range r.Replica.Members() {
		if m.ID == string(r.Replica.Self) {
			continue
		}
		if status, responded := r.fetchStatus(ctx, m); !responded || !agrees(status) {
			return
		}
	}

	// As in upgradeFormat, there is no deadline. If this fails, the next check will retry.
	switch _, err := r.Proposer.Propose(r.Joiner.Ctx, &kv.Command{Op: kv.OpTokens, Required: required}); {
	case err != nil:
	case required:
		r.Logger.Info("the cluster now requires tokens, so a node without a tokens file will not serve")
	default:
		r.Logger.Warn("the cluster no longer requires tokens, because every member has no-tokens set")
	}
}

// handOverIfLackingTokens transfers leadership if this node cannot serve clients but another voter can.
// Such a node is elected only if it has the longest log, or if no better voter is running.
func (r *Reconfigurer) handOverIfLackingTokens(ctx context.Context) {
	term, isLeader := r.Replica.LeaderTerm()
	if !isLeader || !r.Standing.Has(standing.LacksTokens) {
		return
	}

	for _, m := range r.Replica.Members() {
		id := raft.ServerID(m.ID)
		if !m.Voter || id == r.Replica.Self || time.Since(r.PeerProgress.LastAck(id, term)) > r.Timeouts.Heartbeat {
			continue
		}
		if status, _ := r.fetchStatus(ctx, m); !status.TokensFile && !status.NoTokens {
			continue
		}

		err := r.Elections.Transfer(ctx, id)
		if err == nil {
			return
		}
		r.Logger.Debug("failed to hand leadership to a node that can serve", zap.Error(err))
	}
}
