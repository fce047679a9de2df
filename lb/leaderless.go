package lb

import (
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/lb/internal/routing"
)

// leaderlessWarning returns a warning if another service has followers but no leader. A wrong primary
// path or pattern looks like that, and no backend is down to show it. We can't blame a 404 itself,
// because some services answer with one on their followers.
func leaderlessWarning(v *routing.View) string {
	if v.HasStandIn() {
		return "no leader is reachable, so writes go to the replica " + v.Writer().Name()
	}

	if v.Doubt != "" {
		return v.Doubt
	}

	follower := slices.IndexFunc(v.Nodes, func(n routing.Node) bool { return n.Up })
	if v.IsDengine || v.Writer() != nil || follower < 0 {
		return ""
	}

	n := v.Nodes[follower]
	settings := "primary-path and any primary-match or health-header"
	if v.SendsText {
		settings = "primary-send and primary-match"
	}
	return fmt.Sprintf("no backend is the leader, so writes cannot be served (%s: %s); "+
		"unless the service is electing one, check %s", n.Name(), n.Reason, settings)
}

// logLeaderless logs leaderlessWarning once whenever it has applied for 2 s. It returns when the
// balancer stops.
func (b *Balancer) logLeaderless() {
	tick := time.Tick(time.Second)
	seen := 0
	for {
		select {
		case <-tick:
		case <-b.ctx.Done():
			return
		}

		warning := leaderlessWarning(b.registry.View())
		seen++
		if warning == "" {
			seen = 0
		} else if seen == 3 {
			b.log.Warn(warning)
		}
	}
}
