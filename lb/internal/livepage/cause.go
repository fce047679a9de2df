package livepage

import (
	"context"
	"slices"
	"time"

	"github.com/dengine/dengine/lb/internal/routing"
)

const (
	// causeTimeout is how long a change of leader waits for its explanation.
	causeTimeout = 250 * time.Millisecond

	// stepDownPollInterval is how often to look for a former leader's report, which doesn't change the routing.
	stepDownPollInterval = 5 * time.Millisecond
)

// awaitCause briefly waits to learn why the leader has changed, if it just has. Otherwise, the page would
// list the takeover before its cause, or take an orderly transfer for a failure.
func (p *Page) awaitCause() {
	p.mu.Lock()
	leader := p.current.node(p.current.Leader)
	p.mu.Unlock()
	if leader.backend == p.proxy.Registry.View().Writer() {
		return
	}

	ctx, cancel := context.WithTimeout(p.proxy.DialCtx, causeTimeout)
	defer cancel()

	// The last poll may be older than the fault.
	if p.control.enabled() {
		start := time.Now()
		if status, err := p.control.status(ctx); err == nil {
			p.setLauncher(status, start)
			if status.Faults[leader.Name].silences() {
				return
			}
		}
	}

	// A successor's report can overtake the one in which the leader steps down.
	for p.isDeposedNode(leader.backend) && ctx.Err() == nil {
		time.Sleep(stepDownPollInterval)
	}
}

// isDeposedNode reports whether be is a dengine node whose last report still claims a leadership that it has lost.
func (p *Page) isDeposedNode(be *routing.Backend) bool {
	v := p.proxy.Registry.View()
	i := slices.IndexFunc(v.Nodes, func(n routing.Node) bool { return n.Backend == be })
	return v.IsDengine && i >= 0 && p.proxy.Registry.Conditions(v)[i].State == routing.StateDeposed
}
