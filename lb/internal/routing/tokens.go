package routing

import (
	"slices"
	"time"

	"github.com/dengine/dengine/internal/security/access"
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

// protection says what stands between a node's data and a client without a token.
type protection uint8

const (
	protectionUnknown  protection = iota
	protectionNone                // /kv and any routes are open to everyone
	protectionKVClosed            // an application's routes are open, but it does not serve /kv
	protectionTokens              // the node has a tokens file, which decides
)

// A protectionProbe holds the result of asking a node about its protection.
type protectionProbe struct {
	result  protection
	epoch   string // of the report that result applies to, since a node can restart without its tokens
	started time.Time
	running bool
	asked   string // the epoch when the running probe started
}

const noTokensReason = "does not check tokens, although the balancer's tokens file restricts access; " +
	"set tokens on every node"

// excludeUnprotected takes nodes out of rotation if they would, or might, let anonymous clients do more
// than the balancer's tokens file allows.
func (a *termArbiter) excludeUnprotected(d *decision, nodes []Node, now time.Time) {
	if a.tokens == nil {
		return
	}
	kvIsPublic := a.tokens.AllowsAnonymous(access.Read, nil) && a.tokens.AllowsAnonymous(access.Write, nil)
	routesArePublic := a.tokens.AllowsAnonymous(access.Route, []byte("/"))

	for i := range nodes {
		n := &nodes[i]
		if !n.Up && !n.Primary {
			a.protection.of(n.Backend).result = protectionUnknown
			continue
		}

		routesOK := routesArePublic || !n.Routes
		isCandidate := n.Ready || n.Primary || n.Deduplicates || n.mayServeStaleReads()
		if !isCandidate || n.Tokens || (kvIsPublic && routesOK) {
			continue
		}

		switch p := a.protectionOf(n.Backend, now); {
		case p == protectionTokens, p == protectionKVClosed && routesOK:
			continue
		case p == protectionUnknown:
			n.Reason = "it has not yet shown that it checks tokens"
		default:
			n.Reason = "it " + noTokensReason
			n.unprotected = true
			n.unprotectedLeader = n.Primary
		}
		n.Ready, n.Primary, n.Deduplicates = false, false, false
		n.mayBeUnprotected = true
	}

	a.protection.keep(a.backends)
	for be, state := range a.protection {
		if state.running {
			d.probes = append(d.probes, probe{backend: be, kind: probeProtection})
		}
	}
}

// protectionOf returns what is known about be's protection. Unless be has a tokens file, it also asks
// again, at most once a second.
func (a *termArbiter) protectionOf(be *Backend, now time.Time) protection {
	state := a.protection.of(be)
	epoch := be.observation.Report.Epoch
	if state.epoch != epoch {
		state.epoch, state.result, state.started = epoch, protectionUnknown, time.Time{}
	}

	due := state.result != protectionTokens && now.Sub(state.started) >= time.Second
	if due && !state.running {
		state.running, state.started, state.asked = true, now, epoch
	}
	return state.result
}

func (a *termArbiter) probed(p probe, result probeResult, _ time.Time) bool {
	state := a.protection.of(p.backend)
	state.running = false
	if state.asked == state.epoch && result.protection != protectionUnknown {
		state.result = result.protection
	}
	return false
}

// UnprotectedReason returns an explanation if reads, or else writes, have nowhere to go because of a
// node that does not check tokens. Otherwise it returns "".
func (v *View) UnprotectedReason(isRead bool) string {
	for _, n := range v.Nodes {
		blocksWrites := n.unprotectedLeader && v.LeaderIndex < 0
		blocksAll := n.unprotected && len(v.Readers) == 0
		if blocksAll || (blocksWrites && !isRead) {
			return "node " + n.Name() + " " + noTokensReason
		}
	}
	return ""
}

// AllUnprotected reports whether no node that is up checks tokens as it must, so that holding
// requests is pointless.
func (v *View) AllUnprotected() bool {
	isUnprotected := func(n Node) bool { return n.unprotected }
	mayServe := func(n Node) bool { return !n.unprotected && (n.Up || n.isUnchecked()) }
	return slices.ContainsFunc(v.Nodes, isUnprotected) && !slices.ContainsFunc(v.Nodes, mayServe)
}
