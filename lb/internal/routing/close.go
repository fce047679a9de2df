package routing

import (
	"maps"
	"slices"
)

// A CloseReason says why a connection must be closed. The values appear in logs and metrics.
type CloseReason string

// Reasons that MustClose returns.
const (
	NotPrimary  CloseReason = "not_primary" // the backend is no longer the primary
	Unreachable CloseReason = "unreachable" // the backend is frozen, or cut off from the leader
)

// MustClose returns the reason for closing a long-lived connection to be, or "" if it may stay open. writes
// says whether the connection was opened for the primary.
//
// The answer depends on nothing but v. When time alone changes it, a new View is published and Changed is
// closed, so callers need not poll.
func (v *View) MustClose(be *Backend, writes bool) CloseReason {
	for i := range v.Nodes {
		switch n := &v.Nodes[i]; {
		case n.Backend != be:
		case writes:
			return n.closeWriters
		default:
			return n.closeReaders
		}
	}

	if v.IsDengine && !v.spared[be] {
		return Unreachable
	}

	// The backend has been removed, but it may have been added back under a different name.
	if writes && v.LeaderIndex >= 0 && v.Writer().Pool.Addr != be.Pool.Addr {
		return v.closeRemoved
	}
	return ""
}

// sameClosures reports whether a and b close the same connections.
func sameClosures(a, b *View) bool {
	sameRemoved := a.closeRemoved == b.closeRemoved && maps.Equal(a.spared, b.spared)
	return sameRemoved && slices.EqualFunc(a.Nodes, b.Nodes, func(m, n Node) bool {
		return m.Backend == n.Backend && m.closeReaders == n.closeReaders && m.closeWriters == n.closeWriters
	})
}
