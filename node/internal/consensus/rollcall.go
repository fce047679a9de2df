package consensus

import (
	"sync"

	"github.com/dengine/dengine/healthcheck"
)

// RollCall is like Members, but names a leader, or says that a member has caught up, only if that node
// responds now. Operators rely on it before they stop a node, when another may have only just died.
func (g *Group) RollCall() healthcheck.Membership {
	m := g.Members()
	c := g.running.Load()
	if c == nil || m.Leader.ID == "" {
		return m
	}

	if m.Leader.ID != m.Node {
		if !c.reconfigurer.IsServing(g.ctx, m.Leader.Member, m.Term) {
			m.Leader = healthcheck.Member{}
		}
		return m
	}

	var wg sync.WaitGroup
	for _, member := range m.Members {
		if member.Member != m.Leader && member.CaughtUp != nil && *member.CaughtUp {
			wg.Go(func() { *member.CaughtUp = c.reconfigurer.IsServing(g.ctx, member.Member.Member, m.Term) })
		}
	}
	wg.Wait()
	return m
}
