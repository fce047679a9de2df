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

// Suspicion is this voter's belief that it has no live leader. Each use checks it against the
// present state (stillHolds), so any sign of a leader ends it, and no code has to withdraw it.
//
// An election ends a suspicion against a known leader, because raft then forgets that leader. A
// suspicion without a leader outlasts the first election that this node calls. If this node loses
// that one and calls another, the suspicion ends, because raft counts EndCandidacy as contact with
// a leader. Campaign then stores the next suspicion.
type Suspicion struct {
	// Leader is the suspected leader. Its Member is empty if raft knows no leader. Its Incarnation
	// is set only after a crash.
	Leader peer.Process
	Term   uint64    // of that leader
	Since  time.Time // contact with a leader after this moment ends the suspicion

	isCrash     bool      // the leader's process has exited
	cause       error     // for the log
	silentSince time.Time // for the log; zero unless the cause is silence
}

var (
	errNoLeaderYet = errors.New("no contact with a leader since this node started")
	errNoLeader    = errors.New("this node has no known leader")
	errLeaderAsks  = errors.New("the leader lost leadership and requested an election")
)

// newSuspicion returns a suspicion against a leader of the current term. leader is empty if raft
// knows none.
func (e *Elections) newSuspicion(leader string, since time.Time, cause error) Suspicion {
	return Suspicion{Leader: peer.Process{Member: leader}, Term: e.raft.CurrentTerm(), Since: since, cause: cause}
}

// suspectNoLeader stores a suspicion if raft knows no leader.
func (e *Elections) suspectNoLeader(since time.Time) {
	cause := errNoLeader
	if e.raft.LastContact().IsZero() {
		cause = errNoLeaderYet
	}
	e.suspect(e.newSuspicion("", since, cause))
}

// suspect stores a suspicion, unless it does not hold or an earlier one still does. It reports
// whether it stored the suspicion.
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

// currentSuspicion returns the stored suspicion, or nil if it no longer holds. The channel is
// closed when the next one is stored.
func (e *Elections) currentSuspicion() (*Suspicion, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.stillHolds(e.suspicion) {
		// Drop the suspicion, because a crash suspicion can hold again once the leader's appends
		// are read. suspect would then store no new one, and would never close the channel.
		e.suspicion = nil
	}
	return e.suspicion, e.nextSuspicion
}

// stillHolds reports whether a suspicion, which may be nil, justifies an election now.
func (e *Elections) stillHolds(s *Suspicion) bool {
	if s == nil {
		return false
	}
	leader, lastHeard, isVoter := e.leaderContact()
	if !isVoter || string(leader) != s.Leader.Member || lastHeard.After(s.Since) {
		return false
	}
	// The same node may have been elected again. Without a leader, the term does not matter: it
	// rises with each election that fails.
	if leader != "" && e.raft.CurrentTerm() != s.Term {
		return false
	}
	// A vote request has made raft forget a leader whose lease still relies on this node.
	if leader == "" && e.cfg.Transport.IsDelayingVote() {
		return false
	}
	// The last appends of a crashed leader may still be in a socket. They would change this
	// node's rank, so the suspicion counts only once raft has read those connections to their end.
	hasUnreadAppends := s.isCrash && e.cfg.Port.HasRaftStreamsOf(s.Leader)
	return !hasUnreadAppends
}

// leaderContact returns the leader that raft knows, or "", and when this node last heard from a
// leader. If this node leads, a response from a majority counts as such contact. So a leader that
// is cut off suspects itself, and supports the election of another one.
func (e *Elections) leaderContact() (leader raft.ServerID, lastHeard time.Time, isVoter bool) {
	if e.raft.State() == raft.Leader {
		return e.self, e.lastQuorumContact(), slices.Contains(e.replica.Voters(), e.self)
	}
	leader, isVoter = e.replica.FollowedLeader()
	// raft records an append only after the write to the disk, but the transport records it before.
	// raft's LastContact also advances when this node grants a vote or stops leading.
	lastHeard = clock.Later(e.raft.LastContact(), e.cfg.PeerProgress.LastAppend().At)
	return leader, lastHeard, isVoter
}

// lastQuorumContact returns when this leader sent the last message to which a majority responded.
func (e *Elections) lastQuorumContact() time.Time {
	return e.cfg.PeerProgress.QuorumSent(e.replica.Voters(), e.self, e.raft.CurrentTerm(), clock.Now())
}

// followedLeader returns the id of the leader that this node follows. It returns "" if the node
// knows none, leads itself, or is not a voter.
func (e *Elections) followedLeader() string {
	leader, _ := e.replica.FollowedLeader()
	return string(leader)
}

// logFor returns a logger that names the leader, the term and the cause of a suspicion.
func (e *Elections) logFor(s Suspicion) *zap.Logger {
	leader := e.replica.NameOf(raft.ServerID(s.Leader.Member))
	return e.cfg.Log.With(zap.String("leader", leader), zap.Uint64("term", s.Term), zap.NamedError("cause", s.cause))
}
