package livepage

import (
	"slices"

	"github.com/dengine/dengine/lb/internal/routing"
)

// A trouble is the event that says why a node is out of action. It is zero if the node is running.
type trouble struct {
	kind  string // silent, down or stopped
	fault string // the kind of fault that the launcher reports, if any
}

// isGone reports whether the node's process has ended, or is about to.
func (t trouble) isGone() bool { return t.kind == "stopped" || (t.kind == "down" && !t.isSilenced()) }

func (t trouble) isSilenced() bool { return fault{Kind: t.fault}.silences() }

// isKnownToLauncher reports whether the launcher vouches for t, rather than only the health checks.
func (t trouble) isKnownToLauncher() bool {
	return t.kind == "stopped" || t.fault == "down" || t.isSilenced()
}

// addsTo reports whether t is worth an event after earlier, as when a paused node is killed.
func (t trouble) addsTo(earlier trouble) bool {
	switch {
	case earlier == trouble{}:
		return true
	case t.isGone():
		return !earlier.isGone()
	}
	return t.isSilenced() && t.fault != earlier.fault
}

// troubleOf returns what is wrong with n. The launcher comes first, because it knows sooner, and knows why.
func (s state) troubleOf(n node) trouble {
	switch f := s.fault(n.Name); {
	case s.Launcher != nil && slices.Contains(s.Launcher.Stopped, n.Name):
		return trouble{kind: "stopped"}
	case f.Kind == "down":
		return trouble{"down", f.Kind}
	case n.isSilent:
		return trouble{"silent", f.Kind}
	case n.State == string(routing.StateDown):
		return trouble{"down", f.Kind}
	}
	return trouble{}
}

// isBack reports whether n, which answers its checks, is serving as far as it can.
func (s state) isBack(n node) bool {
	switch routing.State(n.State) {
	case routing.StateUp, routing.StateDrained:
		return true
	case routing.StateUnready:
		// Its return may cause the election that it is waiting for, and the followers of another
		// service may never serve.
		return s.Leader == "" || s.Kind != string(routing.KindDengine)
	}
	return false
}

// trackTrouble returns an event if n has gone out of action, done so in a new way, or come back.
func (h *history) trackTrouble(cur state, n node) (e event, ok bool) {
	now := cur.troubleOf(n)
	earlier, wasEverUp := h.troubles[n.Name]
	switch {
	case !wasEverUp && !now.isKnownToLauncher(): // it may just be starting
		if n.State == string(routing.StateUp) {
			h.troubles[n.Name] = trouble{}
		}
		return event{}, false

	case now == trouble{} && !cur.isBack(n):
		return event{}, false

	case now == trouble{}:
		h.troubles[n.Name] = now
		return event{Kind: "up", Node: n.Name}, earlier != now

	case !now.addsTo(earlier):
		return event{}, false
	}

	h.troubles[n.Name] = now
	e = event{Kind: now.kind, Node: n.Name, Fault: now.fault}
	if now.fault == "down" {
		e.Reason = cur.fault(n.Name).Detail
	} else if now.kind == "down" {
		e.Reason = n.Reason
	}
	return e, true
}
