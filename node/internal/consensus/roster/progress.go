package roster

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/hashicorp/raft"
)

// Status is a member's response to the question for its status.
type Status struct {
	Name    string `json:"name"`
	Leads   bool   `json:"leads"`   // it is primary
	Follows string `json:"follows"` // member id of the leader whose appends it receives; "" if there is none
	Term    uint64 `json:"term"`
	Applied uint64 `json:"applied"`
	Learner bool   `json:"learner"`          // it stays a learner
	Filled  *int   `json:"filled,omitempty"` // see healthcheck.Report
	// Members has the ids of the members, according to its log.
	Members []string `json:"members"`
	Taken   bool     `json:"taken"` // another member has the name of the node that asks
}

var askStatus = peer.Question[struct{}, Status]{Asks: "progress", Answers: "progress"}

func (r *Roster) answerStatus(from membership.Self, _ struct{}) (Status, error) {
	now := r.Role.Report()
	out := Status{Name: r.Joiner.Own.Name, Leads: now.Primary, Term: now.Term, Applied: now.Applied, Learner: r.Learner, Filled: now.Filled}
	if now.Following {
		out.Follows = string(r.Leader())
	}
	for _, m := range r.Members() {
		out.Members = append(out.Members, m.ID)
		out.Taken = out.Taken || m.Name == from.Name && m.ID != from.ID
	}
	return out, nil
}

// statusOf asks a member for its status. ok is false if the member does not respond.
func (r *Roster) statusOf(ctx context.Context, m membership.Server) (s Status, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, r.Election)
	defer cancel()
	s, err := askStatus.Ask(ctx, r.Port, m.ID, struct{}{})
	if err != nil { // the member may start again with other settings, but with the same data
		r.statuses.Store(m.ID, Status{Filled: r.LastStatus(m.ID).Filled})
		return s, false
	}
	r.statuses.Store(m.ID, s)
	return s, true
}

// LastStatus returns the last status that a member has reported to this node, or the zero value. After a question without an
// answer, only Filled is left.
func (r *Roster) LastStatus(id string) Status {
	v, _ := r.statuses.Load(id)
	s, _ := v.(Status)
	return s
}

// state returns what this leader knows about the members. It asks them for their progress.
func (r *Roster) state(ctx context.Context) membership.State {
	members, self := r.Members(), string(r.Self)
	term := r.Raft.CurrentTerm()
	s := membership.State{
		Self: self, Latest: members, Settled: r.FSM.Term.Load() == term, // raft rejects changes while an earlier one is not committed
		Follows: map[string]bool{self: true}, Gone: map[string]bool{}, Filled: map[string]bool{}, Kept: map[string]bool{}, Moved: map[string]membership.Server{},
		Applicants: r.applying(), NameAllowed: r.nameAllowed, Expected: r.expected,
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, a := range s.Applicants {
		if m, member := members.Find(a.ID); member {
			wg.Go(func() {
				if r.moved(ctx, term, m, a) {
					mu.Lock()
					defer mu.Unlock()
					s.Moved[m.ID] = a
				}
			})
		}
	}
	for _, m := range members {
		if m.ID == self {
			continue
		}
		wg.Go(func() {
			isGone := sync.OnceValue(func() bool { return r.gone(ctx, m) })
			if r.silentFor(m, term) > r.Heartbeat { // both questions may take their whole time limit
				wg.Go(func() { isGone() })
			}
			p, answers := r.statusOf(ctx, m)
			follows := answers && p.Follows == self && p.Term == term
			gone := !answers && isGone()
			filled := follows && !m.Voter && r.catchUpRound(ctx, m, term)
			mu.Lock()
			defer mu.Unlock()
			s.Follows[m.ID], s.Gone[m.ID], s.Filled[m.ID], s.Kept[m.ID] = follows, gone, filled || follows && m.Voter, follows && p.Learner
		})
	}
	wg.Wait()
	return s
}

// catchUpRound reports whether a learner applies, within an election timeout, all entries that the leader's log has at the
// time of the call. Such a learner can become a voter: if its vote is needed, the cluster has no majority for no longer than
// during an election (Ongaro's thesis, 4.2.1). Otherwise, there will be another round.
func (r *Roster) catchUpRound(ctx context.Context, m membership.Server, term uint64) bool {
	target := r.Raft.LastIndex()
	ctx, cancel := context.WithTimeout(ctx, r.Election)
	defer cancel()
	for {
		switch p, answers := r.statusOf(ctx, m); {
		case !answers, p.Follows != string(r.Self), p.Term != term:
			return false
		case p.Applied >= target:
			return true
		}
		if !clock.Sleep(ctx, progressPause) {
			return false
		}
	}
}

// moveAfter is how long a member must have been silent before this leader accepts another address for it. Otherwise, a copy
// of its data directory could take its place while the member restarts.
const moveAfter = 3 * time.Second

// nodeAt asks the nodes at several addresses for their identity. It returns the member if it responds, else another node
// that does, else the zero value.
func (r *Roster) nodeAt(ctx context.Context, member string, addresses ...string) (found peer.Introduction) {
	ctx, cancel := context.WithTimeout(ctx, r.Heartbeat)
	defer cancel()
	r.Port.InquireEach(ctx, addresses, peer.Inquiry{}, func(_ string, i peer.Introduction) {
		if found.Member != member {
			found = i
		}
		if i.Member == member {
			cancel()
		}
	})
	return found
}

// moved reports whether a member has the new attributes that an applicant claims, which has proven that it knows the key.
// If the member responds where this leader has reached it before, its own statement decides. Otherwise, it must have been
// silent for moveAfter.
func (r *Roster) moved(ctx context.Context, term uint64, m, to membership.Server) bool {
	switch {
	case m.Attributes == to.Attributes:
		return false
	case m.ID == string(r.Self):
		return to.Attributes == r.Joiner.Own.Attributes
	}
	if found := r.nodeAt(ctx, m.ID, m.Raft, cmp.Or(r.Port.LastLocation(m.ID).Addr, m.Raft)); found.Member == m.ID {
		return found.Address == to.Address()
	}
	return r.silentFor(m, term) >= moveAfter
}

// silentFor returns the time since a member last responded to this leader, or since this node became the leader.
func (r *Roster) silentFor(m membership.Server, term uint64) time.Duration {
	last := r.Contact.LastAck(raft.ServerID(m.ID), term)
	if won := r.Elections.ElectedAt(); last.Before(won) {
		last = won
	}
	return time.Since(last)
}

// gone reports whether a node with another data directory responds at the addresses of a member, and the member does not.
func (r *Roster) gone(ctx context.Context, m membership.Server) bool {
	found := r.nodeAt(ctx, m.ID, r.addresses(m)...).Member
	return found != "" && found != m.ID
}
