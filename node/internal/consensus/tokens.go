package consensus

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/forward"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"go.uber.org/zap"
)

// The mark is the part of the state that says that the cluster requires tokens. This file keeps the
// data of a marked cluster from the clients of a node that has no tokens file. See "Requiring tokens"
// in docs/internals/state.md.

// dependsOnMark reports whether this node may serve clients only if its cluster is unmarked.
func (g *Group) dependsOnMark() bool { return g.security.Tokens == nil && !g.cfg.NoTokens }

// RequiresTokens reports whether the cluster is marked, as far as this node knows.
func (g *Group) RequiresTokens() bool { return g.fsm.RequiresTokens.Load() }

// CheckTokens returns an error that wraps ErrOutOfService if this node knows that its cluster requires
// tokens, and has none. A nil result is conclusive only once the node has caught up.
func (g *Group) CheckTokens() error { return g.standing.Check(standing.ServeClients) }

// CaughtUp returns a channel that is closed once the node has caught up with a leader since it started.
func (g *Group) CaughtUp() <-chan struct{} { return g.caughtUp }

// markWaitInterval is how often AwaitTokenCheck reconsiders whether to keep waiting.
const markWaitInterval = 50 * time.Millisecond

// AwaitTokenCheck is like CheckTokens, but waits until the result is conclusive. It gives up for the same
// reasons as a Commit that is waiting for a leader.
func (g *Group) AwaitTokenCheck(ctx context.Context) error {
	if !g.dependsOnMark() || g.HasWritesBefore(time.Time{}) {
		return g.CheckTokens()
	}
	if err := cmp.Or(g.CheckTokens(), g.Check(Writable)); err != nil {
		return err
	}

	ctx, cancel := g.withWriteTimeout(ctx)
	defer cancel()
	for {
		select {
		case <-g.caughtUp:
		case <-time.After(markWaitInterval):
		case <-ctx.Done():
			return outcome.NoLeader(context.Cause(ctx))
		}

		caughtUp := g.HasWritesBefore(time.Time{})
		if err := cmp.Or(g.CheckTokens(), g.Check(Writable), forward.CheckRetry(ctx)); err != nil || caughtUp {
			return err
		}
	}
}

// CheckTokensInLog is like CheckTokens, but first waits for a restarting node to load its log. It needs
// no leader.
func (g *Group) CheckTokensInLog() error {
	if !g.dependsOnMark() || g.running.Load() != nil || !g.dir.Identity().Joined {
		return g.CheckTokens()
	}

	select {
	case <-g.raftStarted:
		return g.CheckTokens()
	case <-g.ctx.Done():
		return ErrClosed
	case <-time.After(g.cfg.WriteTimeout):
		return g.startingError()
	}
}

// BackupForClient returns the result of take, unless the cluster requires tokens and this node has none.
func (g *Group) BackupForClient(take func() (Backup, error)) (Backup, error) {
	if !g.dependsOnMark() {
		return take()
	}

	// A node that joins a marked cluster receives the mark before its own admission, and before it catches up.
	c := g.running.Load()
	if c == nil {
		return Backup{}, g.startingError()
	}
	if _, isListed := c.replica.Members().Find(string(c.replica.Self)); !isListed && !g.HasWritesBefore(time.Time{}) {
		return Backup{}, fmt.Errorf("%w: it is not a member according to its own log, so it cannot tell whether its cluster "+
			"requires tokens; run the command on the node's host", ErrOutOfService)
	}

	b, err := take()
	if err == nil && b.State.RequiresTokens() { // a stale backup includes entries that have not been applied
		return Backup{}, fmt.Errorf("%w: %s", ErrOutOfService, standing.LacksTokensReason)
	}
	return b, err
}

// logLackOfTokens reports whether the node lacks tokens, and logs it if that differs from the previous result.
func (g *Group) logLackOfTokens(previous bool) bool {
	reason := g.standing.Reason(standing.ServeClients)
	switch {
	case reason != "" && !previous:
		g.log.Error("this node is out of service", zap.String("reason", reason))
	case reason == "" && previous:
		g.log.Info("this node is back in service")
	}
	return reason != ""
}
