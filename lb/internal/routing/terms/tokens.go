package terms

import (
	"time"

	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// Only the nodes check clients' tokens. A balancer with a tokens file therefore takes a node
// without one out of rotation, unless the file's anonymous line grants everything that the node
// serves: all keys unless its /kv is closed, and all routes if it has any.
//
// A report's tokens field cannot settle this alone, because it is also false for a file with a
// generous anonymous line. The nodes still have that line when the balancer is the first to load a
// file without it, and no request may fail then. So if the field is false, the balancer sends a
// read with a made-up token, which every node with a file rejects. The answer holds for one epoch
// of the node's reports, and requests are held until it arrives.

// A protectionProbe holds the result of asking a node about its protection.
type protectionProbe struct {
	result  arbiter.Protection
	epoch   string // of the report that result applies to, since a node can restart without its tokens
	started time.Time
	running bool
	asked   string // the epoch when the running probe started
}

// NoTokensReason completes a sentence about an unprotected node.
const NoTokensReason = "does not check tokens, although the balancer's tokens file restricts access; " +
	"set tokens on every node"

// excludeUnprotected takes nodes out of rotation if they would, or might, let anonymous clients do more
// than the balancer's tokens file allows.
func (a *Arbiter) excludeUnprotected(d *arbiter.Decision, nodes []arbiter.Node, now time.Time) {
	for i := range nodes {
		n := &nodes[i]
		if !n.Up && !n.Primary {
			a.protection.Of(n.Backend).result = arbiter.ProtectionUnknown
			continue
		}

		routesOK := !a.RestrictsRoutes || !n.Routes
		isCandidate := n.Ready || n.Primary || n.Deduplicates || n.MayServeStaleReads()
		if !isCandidate || n.Tokens || (!a.RestrictsKeys && routesOK) {
			continue
		}

		switch p := a.protectionOf(n.Backend, now); {
		case p == arbiter.ProtectionTokens, p == arbiter.ProtectionKVClosed && routesOK:
			continue
		case p == arbiter.ProtectionUnknown:
			n.Reason = "it has not yet shown that it checks tokens"
		default:
			n.Reason = "it " + NoTokensReason
			n.Unprotected = true
			n.UnprotectedLeader = n.Primary
		}
		n.Ready, n.Primary, n.Deduplicates = false, false, false
		n.MayBeUnprotected = true
	}

	a.protection.Keep(a.Backends)
	for be, state := range a.protection {
		if state.running {
			d.Probes = append(d.Probes, arbiter.Probe{Backend: be, Kind: arbiter.ProbeProtection})
		}
	}
}

// protectionOf returns what is known about be's protection. Unless be has a tokens file, it also asks
// again, at most once a second.
func (a *Arbiter) protectionOf(be arbiter.Backend, now time.Time) arbiter.Protection {
	state := a.protection.Of(be)
	epoch := be.Observation().Report.Epoch
	if state.epoch != epoch {
		state.epoch, state.result, state.started = epoch, arbiter.ProtectionUnknown, time.Time{}
	}

	due := state.result != arbiter.ProtectionTokens && now.Sub(state.started) >= time.Second
	if due && !state.running {
		state.running, state.started, state.asked = true, now, epoch
	}
	return state.result
}

// Probed implements arbiter.Arbiter.
func (a *Arbiter) Probed(p arbiter.Probe, result arbiter.ProbeResult, _ time.Time) bool {
	state := a.protection.Of(p.Backend)
	state.running = false
	if state.asked == state.epoch && result.Protection != arbiter.ProtectionUnknown {
		state.result = result.Protection
	}
	return false
}
