// Package replica gives the rest of the consensus layer access to the leader, voters and members as
// seen by the local raft and its state machine.
package replica

import (
	"cmp"
	"slices"

	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// Replica is this node's raft and its state machine. Its methods read only from memory.
type Replica struct {
	Raft *raft.Raft
	FSM  *fsm.FSM
	Self raft.ServerID // this node's member id

	// Changed is notified at each change of raft's state or leader, and on a leader of the members.
	Changed syncs.Signal
}

// Leading returns the term that this node leads, once it has applied a command of it: only then
// does its commit index cover every write that an earlier leader has acknowledged (Ongaro's thesis,
// 6.4).
func (r *Replica) Leading() (term uint64, ok bool) {
	// raft leaves the state Leader before it takes a later term. So if the term is the same before
	// and after the state is read, this node leads in that term.
	term = r.Raft.CurrentTerm()
	ok = r.Raft.State() == raft.Leader && r.Raft.CurrentTerm() == term
	return term, ok && r.FSM.Term.Load() == term
}

// Leader returns the leader that this node knows, or "".
func (r *Replica) Leader() raft.ServerID {
	_, id := r.Raft.LeaderWithID()
	return id
}

// OtherLeader returns the leader, and whether there is one that is not this node.
func (r *Replica) OtherLeader() (id raft.ServerID, ok bool) {
	id = r.Leader()
	return id, id != "" && id != r.Self
}

// FollowedLeader returns the leader that this node follows, or "" if it knows none, as a candidate
// does. ok is false if the node leads itself or has no vote, and so does not decide about
// elections.
func (r *Replica) FollowedLeader() (leader raft.ServerID, ok bool) {
	state := r.Raft.State()
	if state == raft.Leader || state == raft.Shutdown || !slices.Contains(r.Voters(), r.Self) {
		return "", false
	}
	return r.Leader(), true
}

// Members returns the members as this node's log has them, committed or not.
func (r *Replica) Members() membership.Configuration {
	return ServersOf(r.Raft.GetConfiguration().Configuration())
}

// HasMember reports whether this node's log has a member with this id. It is cheaper than Members.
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

// OtherVoters returns the ids of the voters without this node, and how many of them form a majority
// together with this node.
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

// NameOf returns the name of a member, or its id if this node's log does not have it.
func (r *Replica) NameOf(id raft.ServerID) string {
	m, _ := r.Members().Find(string(id))
	return cmp.Or(m.Name, string(id))
}

// ServersOf converts raft's list of members.
func ServersOf(members raft.Configuration) membership.Configuration {
	out := make(membership.Configuration, 0, len(members.Servers))
	for _, s := range members.Servers {
		attrs, err := membership.ParseAddress(string(s.ID), string(s.Address))
		if err != nil { // no entry with such attributes is stored
			attrs = membership.Attributes{Name: string(s.ID)}
		}
		out = append(out, membership.Server{ID: string(s.ID), Attributes: attrs, Voter: s.Suffrage == raft.Voter})
	}
	return out
}
