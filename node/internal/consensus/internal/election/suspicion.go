package election

import (
	"errors"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// A Suspicion records this voter's belief that it has no live leader. It never has to be withdrawn
// explicitly, because it is revalidated on every use (see stillHolds) and any sign of a leader
// invalidates it.
//
// An election invalidates a suspicion about a specific leader, since raft forgets that leader. A
// suspicion with no leader survives the first election that this node calls. It is invalidated if
// the node loses and tries again, because raft treats EndCandidacy as contact with a leader, so
// Campaign raises a new one.
type Suspicion struct {
	// Leader is the suspected leader. ID is empty if there is no known leader, and Incarnation
	// is only set for a crash.
	Leader peer.Process
	Term   uint64    // the suspected leader's term
	Since  time.Time // any later contact with a leader invalidates the suspicion

	isCrash     bool      // the leader's process has exited
	cause       error     // for logging
	silentSince time.Time // for logging; only set if the leader went silent
}

var (
	errNoLeaderYet             = errors.New("no contact with a leader since this node started")
	errNoLeader                = errors.New("this node has no known leader")
	errLeaderRequestedElection = errors.New("the leader lost leadership and requested an election")
)

// newSuspicion returns a suspicion about the given leader in the current term. leader is empty if
// there is no known leader.
func (e *Elections) newSuspicion(leader string, since time.Time, cause error) Suspicion {
	return Suspicion{Leader: peer.Process{ID: leader}, Term: e.raft.CurrentTerm(), Since: since, cause: cause}
}

// suspectNoLeader raises a suspicion if raft has no known leader.
func (e *Elections) suspectNoLeader(since time.Time) {
	cause := errNoLeader
	if e.raft.LastContact().IsZero() {
		cause = errNoLeaderYet
	}
	e.suspect(e.newSuspicion("", since, cause))
}

// suspect makes s the current suspicion and reports whether it did so. It does nothing if s is
// already invalid or the previous suspicion still holds.
func (e *Elections) suspect(s Suspicion) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	if !e.stillHolds(&s) || e.stillHolds(e.suspicion) {
		return false
	}
	e.suspicion = &s
	close(e.nextSuspicion)
	e.nextSuspicion = make(chan struct{})
	return true
}

// currentSuspicion returns the current suspicion, or nil if it no longer holds. The returned
// channel is closed when the next suspicion is raised.
func (e *Elections) currentSuspicion() (*Suspicion, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.stillHolds(e.suspicion) {
		// Discard it, because a crash suspicion can become valid again once the leader's appends
		// have been read. That would stop suspect from raising a new one, and the channel would
		// never be closed.
		e.suspicion = nil
	}
	return e.suspicion, e.nextSuspicion
}

// stillHolds reports whether s still justifies an election. It returns false if s is nil.
func (e *Elections) stillHolds(s *Suspicion) bool {
	if s == nil {
		return false
	}
	leader, lastHeard, isVoter := e.leaderContact()
	if !isVoter || string(leader) != s.Leader.ID || lastHeard.After(s.Since) {
		return false
	}

	// The same node may have been re-elected. If there is no leader we ignore the term, since every
	// failed election increments it.
	if leader != "" && e.raft.CurrentTerm() != s.Term {
		return false
	}

	// A crashed leader's final appends may still be in a socket buffer. They would change our rank,
	// so wait until raft has drained those connections.
	hasUnreadAppends := s.isCrash && e.cfg.Port.HasRaftStreamsFrom(s.Leader)
	return !hasUnreadAppends
}

// leaderContact returns the current leader, if known, and when this node last heard from a leader.
// On the leader itself, a response from a majority counts as contact. As a result, a partitioned
// leader suspects itself and supports electing a replacement.
func (e *Elections) leaderContact() (leader raft.ServerID, lastHeard time.Time, isVoter bool) {
	if e.raft.State() == raft.Leader {
		return e.self, e.lastQuorumContact(), slices.Contains(e.replica.Voters(), e.self)
	}
	leader, isVoter = e.replica.FollowedLeader()
	// Check the transport too, since it records an append on arrival whereas raft waits until it is
	// on disk. Note that LastContact also advances when we grant a vote or step down.
	lastHeard = clock.Later(e.raft.LastContact(), e.cfg.PeerProgress.LastAppend().At)
	return leader, lastHeard, isVoter
}

// lastQuorumContact returns the send time of the latest message acknowledged by a majority.
func (e *Elections) lastQuorumContact() time.Time {
	return e.cfg.PeerProgress.QuorumSent(e.replica.Voters(), e.self, e.raft.CurrentTerm(), clock.Now())
}

// followedLeader returns the id of the leader this node is following. It returns "" if there is no
// known leader, or if this node is the leader or a non-voter.
func (e *Elections) followedLeader() string {
	leader, _ := e.replica.FollowedLeader()
	return string(leader)
}

// logFor returns a logger annotated with the suspicion's leader, term and cause.
func (e *Elections) logFor(s Suspicion) *zap.Logger {
	leader := e.replica.NameOf(raft.ServerID(s.Leader.ID))
	return e.cfg.Logger.With(zap.String("leader", leader), zap.Uint64("term", s.Term), zap.NamedError("cause", s.cause))
}
