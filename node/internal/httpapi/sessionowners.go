package httpapi

import (
	"math"
	"net/netip"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/node/internal/engine"
)

// sessionOwners tracks which client opened each session, so that a single client cannot use up all
// of the cluster's sessions. A new leader rebuilds this information as clients renew their
// sessions.
type sessionOwners struct {
	mu       sync.Mutex
	sessions map[engine.SessionID]owner
}

type owner struct {
	client  netip.Addr
	expires time.Time // extended by each renewal
}

// canOpen reports whether client may open another session, given the cluster-wide session limit.
func (s *sessionOwners) canOpen(client netip.Addr, limit int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	var shares connlimit.Shares
	for id, owner := range s.sessions {
		if time.Now().After(owner.expires) {
			delete(s.sessions, id)
		} else {
			shares.TryAcquire(owner.client, 1, math.MaxInt64)
		}
	}
	return shares.TryAcquire(client, 1, int64(limit))
}

// record marks client as the owner of a session that was just opened or renewed. The entry expires
// after timeout.
func (s *sessionOwners) record(id engine.SessionID, client netip.Addr, timeout time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sessions[id] = owner{client, time.Now().Add(timeout)}
}

// remove stops tracking a session that is being closed.
func (s *sessionOwners) remove(id engine.SessionID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sessions, id)
}
