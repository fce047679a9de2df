package membership

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/dengine/dengine/healthcheck"
)

// State is the leader's view of the cluster, from which it decides on the next membership change.
// All maps are keyed by member id. Package reconfig supplies the callbacks.
type State struct {
	Self   string // the leader's member id
	Latest Configuration

	// Settled is true once both the latest configuration and an entry from the leader's own term
	// have been committed.
	Settled bool

	// Applicants lists the nodes with empty data directories that have asked to join. Only the most
	// recent applicant for each name is included.
	Applicants []Server

	// Following is the set of members currently following this leader, including the leader itself.
	Following map[string]bool
	// Gone is the set of members that have lost their data directory, meaning that a different
	// member now responds at their address.
	Gone map[string]bool
	// Moved holds the new attributes of members that no longer match the configuration.
	Moved map[string]Server
	// CaughtUp is the set of members that have caught up with the leader's log.
	CaughtUp map[string]bool
	// PermanentLearners is the set of learners that must not be promoted.
	PermanentLearners map[string]bool

	// NameAllowed reports whether a node may join under a name that is not in use. Names are
	// allowed by the settings or the "add" command, and disallowed by "remove".
	NameAllowed func(name string) bool
	// HasExpectedAddr reports whether an applicant's address is one that the cluster associates
	// with its name. This prevents an unknown node from taking the place of a member that is down.
	HasExpectedAddr func(a Server) bool
}

// An Action is a type of membership change.
type Action string

// Possible values of Change.Action.
const (
	None      Action = ""
	Add       Action = "add learner"
	Promote   Action = "promote" // make a learner a voter
	Remove    Action = "remove"
	Readdress Action = "change addresses of"
)

// A Change is a membership change that affects a single server. The zero value is a no-op.
type Change struct {
	Action Action
	Server Server
}

// String describes the change for logging.
func (c Change) String() string {
	if c.Action == None {
		return "no change"
	}
	return fmt.Sprintf("%s %s (%s)", c.Action, c.Server.Name, c.Server.ID)
}

// Next returns the next membership change to make, or the zero Change if none is needed.
//
// Successive configurations differ by only one member, so their majorities always overlap (Ongaro's
// thesis, section 4.1). No change is made until both the previous change and an entry from the
// leader's own term have been committed (raft-dev, "bug in single-server membership changes",
// 2015).
//
// To replace a lost data directory, the new node first catches up as a learner while the lost
// member is still a voter. The old member is then removed and the new one promoted.
//
// A two-voter cluster can't tolerate any failures, so a single voter waits for all the promotable
// learners that are following it to catch up, and then promotes them in quick succession.
func Next(s State) Change {
	if !s.Settled {
		return Change{}
	}

	for _, m := range s.Latest {
		if to, moved := s.Moved[m.ID]; moved {
			to.ID = m.ID
			to.Voter = m.Voter
			return Change{Readdress, to}
		}
	}

	for _, m := range s.Latest {
		if s.isReplaced(m) && s.checkMajorityWithout(m) == nil {
			return Change{Remove, m}
		}
	}

	for _, m := range s.Latest {
		if !m.Voter && s.CaughtUp[m.ID] && !s.PermanentLearners[m.ID] && s.mayPromote(m) {
			m.Voter = true
			return Change{Promote, m}
		}
	}

	for _, a := range s.Applicants {
		_, isMember := s.Latest.Find(a.ID)
		if s.Admit(a) == nil && !isMember {
			a.Voter = false
			return Change{Add, a}
		}
	}
	return Change{}
}

// isReplaced reports whether m has lost its data directory and another member with the same name is
// ready to take its place.
func (s State) isReplaced(m Server) bool {
	canTakeOver := func(other Server) bool {
		ready := !m.Voter || s.CaughtUp[other.ID]
		return other.ID != m.ID && !s.Gone[other.ID] && ready
	}
	return s.Gone[m.ID] && m.ID != s.Self && slices.ContainsFunc(s.Latest.Named(m.Name), canTakeOver)
}

// mayPromote reports whether a learner can become a voter without weakening the cluster.
func (s State) mayPromote(m Server) bool {
	for _, other := range s.Latest.Named(m.Name) {
		if other.Voter {
			return false // the old member must be removed first
		}
	}
	if s.Latest.Voters() > 1 {
		return true
	}

	catchingUp := func(other Server) bool {
		return !other.Voter && !s.PermanentLearners[other.ID] && s.Following[other.ID] && !s.CaughtUp[other.ID]
	}
	return s.Following[m.ID] && !slices.ContainsFunc(s.Latest, catchingUp)
}

// checkMajorityWithout returns an error unless a majority of the voters other than m are following
// the leader. Without such a majority, neither m's removal nor any later write could be committed.
func (s State) checkMajorityWithout(m Server) error {
	var notFollowing []string
	voters := 0
	for _, other := range s.Latest {
		if !other.Voter || other.ID == m.ID {
			continue
		}
		voters++
		if !s.Following[other.ID] {
			notFollowing = append(notFollowing, other.Name)
		}
	}

	if voters-len(notFollowing) < Majority(voters) {
		return fmt.Errorf("removing %s would leave %d voters, and these are not following the leader: %s",
			m.Name, voters, strings.Join(notFollowing, ", "))
	}
	return nil
}

// Admit returns nil if the applicant may join, or an error explaining why not. These checks are for
// access control rather than safety: it is always safe to add a new member id as long as a majority
// commits the change.
func (s State) Admit(a Server) error {
	named := s.Latest.Named(a.Name)
	if len(named) == 0 && !s.NameAllowed(a.Name) {
		return fmt.Errorf("%s is not a member, %s; run \"add\" first", a.Name, healthcheck.ReasonNotAdded)
	}

	for _, m := range named {
		if m.ID != a.ID && !s.Gone[m.ID] {
			return fmt.Errorf("%s is already a member at %s, with a different data directory; "+
				"if that directory is permanently lost, remove %s and add it again, otherwise choose another name",
				m.Name, m.Raft, m.Name)
		}
	}

	if !s.HasExpectedAddr(a) {
		return fmt.Errorf("%s asked to join from %s, but the leader's settings list a different address for it; "+
			"correct the address, or remove %s and add it again",
			a.Name, a.Raft, a.Name)
	}
	return nil
}

// Errors returned by Removal.
var (
	ErrNotMember  = errors.New("not a member")
	ErrIsLeader   = errors.New("the member is the leader")
	ErrLastVoter  = errors.New("the member is the last voter")
	ErrNoMajority = errors.New("a majority of the remaining voters must be running")
	ErrNotSettled = errors.New("another membership change is in progress")
)

// Removal returns the change that removes the named member. Any error wraps one of the sentinel
// errors above.
func (s State) Removal(name string) (Change, error) {
	named := s.Latest.Named(name)
	switch {
	case len(named) == 0:
		return Change{}, fmt.Errorf("%s: %w", name, ErrNotMember)
	case !s.Settled:
		return Change{}, ErrNotSettled
	}

	m := named[0]
	if m.Voter && s.Latest.Voters() == 1 {
		return Change{}, fmt.Errorf("%s: %w", name, ErrLastVoter)
	}
	if err := s.checkMajorityWithout(m); err != nil && m.Voter {
		return Change{}, fmt.Errorf("%w: %w", ErrNoMajority, err)
	}

	// Check this last, because the leader responds to ErrIsLeader by transferring leadership.
	if m.ID == s.Self {
		return Change{}, fmt.Errorf("%s: %w; transfer leadership first", name, ErrIsLeader)
	}
	return Change{Remove, m}, nil
}
