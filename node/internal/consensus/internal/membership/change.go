package membership

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// State is what the leader knows about the members when it decides on the next change. Maps have
// member ids as keys.
type State struct {
	Self   string // the leader's member id
	Latest Configuration
	// IsSettled reports whether the latest configuration and an entry of the leader's own term are
	// committed.
	IsSettled bool
	// Applicants are nodes with an empty data directory that ask to join, the newest one for each
	// name.
	Applicants []Server
	// Follows has the members that follow this leader now, and the leader itself.
	Follows map[string]bool
	// Gone has the members that lost their data directory: another member answers at their address.
	Gone map[string]bool
	// Moved has the members that now answer with attributes that differ from the configuration, with
	// the new attributes.
	Moved map[string]Server
	// CaughtUp has the members that have caught up with the leader's log.
	CaughtUp map[string]bool
	// StaysLearner has the learners that must not be promoted.
	StaysLearner map[string]bool
	// NameAllowed reports whether a node may join with a name that no member has. The settings or
	// "add" allow a name, and "remove" forbids it.
	NameAllowed func(name string) bool
	// IsExpected reports whether an applicant has an address that the cluster knows for its name.
	// This keeps strangers from taking the place of a member that is down.
	IsExpected func(a Server) bool
}

// Action is the kind of a Change.
type Action string

// The kinds of changes.
const (
	None      Action = ""
	Add       Action = "add learner"
	Promote   Action = "promote" // the learner becomes a voter
	Remove    Action = "remove"
	Readdress Action = "change addresses of"
)

// Change is a change of one member. The zero value changes nothing.
type Change struct {
	Action Action
	Server Server
}

// String returns the action, and the member's name and id, for logs.
func (c Change) String() string {
	if c.Action == None {
		return "no change"
	}
	return fmt.Sprintf("%s %s (%s)", c.Action, c.Server.Name, c.Server.ID)
}

// Next returns the next change that the members need, or the zero Change.
//
// Two successive configurations differ by one member, so that their majorities overlap (Ongaro's
// thesis, 4.1). There is no change before the previous one and an entry of the leader's own term
// are committed (raft-dev, "bug in single-server membership changes", 2015).
//
// A node that replaces a lost data directory first catches up as a learner, while the lost member
// still counts as a voter. Then the old member is removed, and the new one is promoted.
//
// With two voters, both are needed for a majority. A cluster with one voter therefore waits until
// all of its learners have caught up, and promotes them right after each other.
func Next(s State) Change {
	if !s.IsSettled {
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
		if !m.Voter && s.CaughtUp[m.ID] && !s.StaysLearner[m.ID] && s.mayPromote(m) {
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

// isReplaced reports whether a member's data directory is gone, and another member with the same
// name can take its place.
func (s State) isReplaced(m Server) bool {
	canTakeOver := func(other Server) bool {
		isReady := !m.Voter || s.CaughtUp[other.ID]
		return other.ID != m.ID && !s.Gone[other.ID] && isReady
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
	isCatchingUp := func(other Server) bool {
		return !other.Voter && !s.StaysLearner[other.ID] && s.Follows[other.ID] && !s.CaughtUp[other.ID]
	}
	return s.Follows[m.ID] && !slices.ContainsFunc(s.Latest, isCatchingUp)
}

// checkMajorityWithout returns an error unless a majority of the other voters follows the leader.
// Without that majority, neither the removal of m nor any later write could be committed.
func (s State) checkMajorityWithout(m Server) error {
	var silent []string
	voters := 0
	for _, other := range s.Latest {
		if !other.Voter || other.ID == m.ID {
			continue
		}
		voters++
		if !s.Follows[other.ID] {
			silent = append(silent, other.Name)
		}
	}
	if voters-len(silent) < Majority(voters) {
		return fmt.Errorf("removing %s would leave %d voters, and these are not following the leader: %s",
			m.Name, voters, strings.Join(silent, ", "))
	}
	return nil
}

// Admit returns an error that explains why an applicant may not join, or nil. These rules control
// access. They are not needed for safety: a new member id can join whenever a majority commits the
// change.
func (s State) Admit(a Server) error {
	named := s.Latest.Named(a.Name)
	if len(named) == 0 && !s.NameAllowed(a.Name) {
		return fmt.Errorf("%s is not a member, is not in the leader's settings and has not been added; run \"add\" first", a.Name)
	}
	for _, m := range named {
		if m.ID != a.ID && !s.Gone[m.ID] {
			return fmt.Errorf("%s is already a member at %s, with a different data directory; if that directory is permanently lost, remove %s and add it again, otherwise choose another name",
				m.Name, m.Raft, m.Name)
		}
	}
	if !s.IsExpected(a) {
		return fmt.Errorf("%s asked to join from %s, but the leader's settings list a different address for it; correct the address, or remove %s and add it again",
			a.Name, a.Raft, a.Name)
	}
	return nil
}

// Reasons why a member cannot be removed.
var (
	ErrNotMember  = errors.New("not a member")
	ErrLeads      = errors.New("the member is the leader")
	ErrLastVoter  = errors.New("the member is the last voter")
	ErrNoMajority = errors.New("a majority of the remaining voters must be running")
	ErrNotSettled = errors.New("another membership change is in progress")
)

// Removal returns the change that removes the member with a name. Its errors wrap one of those above.
func (s State) Removal(name string) (Change, error) {
	named := s.Latest.Named(name)
	switch {
	case len(named) == 0:
		return Change{}, fmt.Errorf("%s: %w", name, ErrNotMember)
	case !s.IsSettled:
		return Change{}, ErrNotSettled
	}
	m := named[0]
	if m.Voter && s.Latest.Voters() == 1 {
		return Change{}, fmt.Errorf("%s: %w", name, ErrLastVoter)
	}
	if err := s.checkMajorityWithout(m); err != nil && m.Voter {
		return Change{}, fmt.Errorf("%w: %w", ErrNoMajority, err)
	}
	if m.ID == s.Self { // checked last, since the leader transfers its leadership if this is the only obstacle
		return Change{}, fmt.Errorf("%s: %w; transfer leadership first", name, ErrLeads)
	}
	return Change{Remove, m}, nil
}
