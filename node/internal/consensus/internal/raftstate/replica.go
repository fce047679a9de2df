// Package raftstate gives the rest of the consensus layer access to the leader, voters and members as
// seen by the local raft and its state machine.
package raftstate

import (
	"cmp"
	"slices"

	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// Replica combines this node's raft instance and state machine. Its methods never perform I/O.
type Replica struct {
	Raft *raft.Raft
	FSM  *fsm.FSM
	Self raft.ServerID // this node's member id

	// Changed is notified whenever raft's state or leader changes. On the leader, it is also
	// notified of membership changes.
	Changed syncs.Signal
}

// LeaderTerm returns the current term and reports whether this node is the leader and has applied a
// command from that term. Only then does its commit index cover every write acknowledged by earlier
// leaders (Ongaro's thesis, 6.4).
func (r *Replica) LeaderTerm() (term uint64, ok bool) {
	// raft steps down before moving to a newer term, so if the term is the same before and after we
	// read the state, we are the leader for that term.
	term = r.Raft.CurrentTerm()
	ok = r.Raft.State() == raft.Leader && r.Raft.CurrentTerm() == term
	return term, ok && r.FSM.Term.Load() == term
}

// Leader returns the current leader's id, or "" if it is unknown.
func (r *Replica) Leader() raft.ServerID {
	_, id := r.Raft.LeaderWithID()
	return id
}

// OtherLeader returns the leader's id. ok is false if the leader is unknown or is this node.
func (r *Replica) OtherLeader() (id raft.ServerID, ok bool) {
	id = r.Leader()
	return id, id != "" && id != r.Self
}

// FollowedLeader returns the leader that this node is following, or "" if it knows of none, as is
// the case for a candidate. ok is false if the node has no say in elections because it is the
// leader or a non-voter.
func (r *Replica) FollowedLeader() (leader raft.ServerID, ok bool) {
	state := r.Raft.State()
	if state == raft.Leader || state == raft.Shutdown || !slices.Contains(r.Voters(), r.Self) {
		return "", false
	}
	return r.Leader(), true
}

// Members returns the latest configuration in this node's log, whether or not it is committed.
func (r *Replica) Members() membership.Configuration {
	return ParseConfiguration(r.Raft.GetConfiguration().Configuration())
}

// HasMember reports whether id is a member according to this node's log. It is cheaper than
// Members.
func (r *Replica) HasMember(id raft.ServerID) bool {
	return slices.ContainsFunc(r.Raft.GetConfiguration().Configuration().Servers, func(s raft.Server) bool { return s.ID == id })
}

// Voters returns the ids of the voters. It is cheaper than Members.
func (r *Replica) Voters() []raft.ServerID {
	voters := make([]raft.ServerID, 0, membership.MaxMembers)
	for _, s := range r.Raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, s.ID)
		}
	}
	return voters
}

// OtherVoters returns the ids of the other voters, and how many of them this node needs for a
// majority.
func (r *Replica) OtherVoters() (ids []string, needed int) {
	voters := r.Voters()
	needed = membership.Majority(len(voters))
	for _, v := range voters {
		if v == r.Self {
			needed--
		} else {
			ids = append(ids, string(v))
		}
	}
	return ids, needed
}

// Others returns the ids of the other members.
func (r *Replica) Others() (out []string) {
	for _, m := range r.Members() {
		if m.ID != string(r.Self) {
			out = append(out, m.ID)
		}
	}
	return out
}

// NameOf returns a member's name, falling back to its id if it is not in this node's log.
func (r *Replica) NameOf(id raft.ServerID) string {
	m, _ := r.Members().Find(string(id))
	return cmp.Or(m.Name, string(id))
}

// ParseConfiguration converts a raft configuration to a membership.Configuration.
func ParseConfiguration(members raft.Configuration) membership.Configuration {
	out := make(membership.Configuration, 0, len(members.Servers))
	for _, s := range members.Servers {
		attrs, err := membership.ParseAddress(string(s.ID), string(s.Address))
		if err != nil { // can't happen, since entries with invalid attributes are never stored
			attrs = membership.Attributes{Name: string(s.ID)}
		}
		out = append(out, membership.Server{ID: string(s.ID), Attributes: attrs, Voter: s.Suffrage == raft.Voter})
	}
	return out
}
