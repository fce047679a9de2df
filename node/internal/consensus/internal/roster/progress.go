package roster

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/hashicorp/raft"
)

// Status is a member's response to statusRPC.
type Status struct {
	Name           string `json:"name"`
	IsLeader       bool   `json:"leads"`   // the member is the primary
	Follows        string `json:"follows"` // member id of the leader whose appends it receives; "" if there is none
	Term           uint64 `json:"term"`
	Applied        uint64 `json:"applied"`
	StaysLearner   bool   `json:"learner"`                    // the member stays a learner
	CatchUpPercent *int   `json:"catch_up_percent,omitempty"` // see healthcheck.Report
	// Members has the ids of the members, according to its log.
	Members     []string `json:"members"`
	IsNameTaken bool     `json:"taken"` // another member has the name of the node that asks
}

var statusRPC = peer.RPC[struct{}, Status]{Name: "progress", ResponseField: "progress"}

// handleStatus returns this node's status to another member.
func (r *Roster) handleStatus(from membership.Self, _ struct{}) (Status, error) {
	report := r.Role.Report()
	status := Status{
		Name:           r.Joiner.Own.Name,
		IsLeader:       report.Primary,
		Term:           report.Term,
		Applied:        report.Applied,
		StaysLearner:   r.StaysLearner,
		CatchUpPercent: report.CatchUpPercent,
	}
	if report.Following {
		status.Follows = string(r.Replica.Leader())
	}
	for _, m := range r.Replica.Members() {
		status.Members = append(status.Members, m.ID)
		if m.Name == from.Name && m.ID != from.ID {
			status.IsNameTaken = true
		}
	}
	return status, nil
}

// statusOf asks a member for its status. ok is false if the member does not respond.
func (r *Roster) statusOf(ctx context.Context, m membership.Server) (s Status, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeouts.Election)
	defer cancel()
	s, err := statusRPC.Call(ctx, r.Port, m.ID, struct{}{})
	if err != nil { // the member may start again with other settings, but with the same data
		r.statuses.Store(m.ID, Status{CatchUpPercent: r.LastStatus(m.ID).CatchUpPercent})
		return s, false
	}
	r.statuses.Store(m.ID, s)
	return s, true
}

// LastStatus returns the last status that a member has reported to this node, or the zero value.
// After a request without a response, only CatchUpPercent is left.
func (r *Roster) LastStatus(id string) Status {
	stored, _ := r.statuses.Load(id)
	status, _ := stored.(Status)
	return status
}

// surveyMembers asks all members for their progress, and returns what this leader then knows.
func (r *Roster) surveyMembers(ctx context.Context) membership.State {
	self := string(r.Replica.Self)
	members := r.Replica.Members()
	term := r.Replica.Raft.CurrentTerm()
	s := membership.State{
		Self:   self,
		Latest: members,
		// raft itself holds a change back while an earlier one is not committed.
		IsSettled:    r.Replica.FSM.Term.Load() == term,
		Applicants:   r.currentApplicants(),
		Follows:      map[string]bool{self: true},
		Gone:         map[string]bool{},
		Moved:        map[string]membership.Server{},
		CaughtUp:     map[string]bool{},
		StaysLearner: map[string]bool{},
		NameAllowed:  r.nameAllowed,
		IsExpected:   r.isExpected,
	}
	var mu sync.Mutex // guards the maps of s
	var wg sync.WaitGroup
	for _, applicant := range s.Applicants {
		if m, isMember := members.Find(applicant.ID); isMember {
			wg.Go(func() {
				if r.hasMoved(ctx, term, m, applicant) {
					mu.Lock()
					defer mu.Unlock()
					s.Moved[m.ID] = applicant
				}
			})
		}
	}
	for _, m := range members {
		if m.ID == self {
			continue
		}
		wg.Go(func() {
			gone := make(chan bool, 1)
			checkGone := sync.OnceFunc(func() {
				wg.Go(func() { gone <- r.isGone(ctx, m) })
			})
			if r.silentFor(m, term) > r.Timeouts.Heartbeat {
				checkGone() // both requests may take their whole time limit, so they run at the same time
			}
			status, responds := r.statusOf(ctx, m)
			follows := responds && status.Follows == self && status.Term == term
			isGone := false
			if !responds {
				checkGone()
				isGone = <-gone
			}
			isCaughtUp := follows && (m.Voter || r.catchesUp(ctx, m, term))
			mu.Lock()
			defer mu.Unlock()
			s.Follows[m.ID] = follows
			s.Gone[m.ID] = isGone
			s.CaughtUp[m.ID] = isCaughtUp
			s.StaysLearner[m.ID] = follows && status.StaysLearner
		})
	}
	wg.Wait()
	return s
}

// catchesUp reports whether a learner applies, within an election timeout, all entries that the
// leader's log has at the time of the call. Such a learner can become a voter: if its vote is
// needed, the cluster has no majority for no longer than during an election (Ongaro's thesis,
// 4.2.1). Otherwise, there will be another round.
func (r *Roster) catchesUp(ctx context.Context, m membership.Server, term uint64) bool {
	target := r.Replica.Raft.LastIndex()
	ctx, cancel := context.WithTimeout(ctx, r.Timeouts.Election)
	defer cancel()
	for {
		status, responds := r.statusOf(ctx, m)
		switch {
		case !responds, status.Follows != string(r.Replica.Self), status.Term != term:
			return false
		case status.Applied >= target:
			return true
		case !clock.Sleep(ctx, progressInterval):
			return false
		}
	}
}

// moveAfter is how long a member must have been silent before this leader accepts another address
// for it. Otherwise, a copy of its data directory could take its place while the member restarts.
const moveAfter = 3 * time.Second

// nodeAt asks the nodes at several addresses for their identity. It returns the member if it
// responds, else another node that does, else the zero value.
func (r *Roster) nodeAt(ctx context.Context, member string, addresses ...string) (found peer.DiscoveryResponse) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.Port.DiscoverEach(ctx, addresses, peer.DiscoveryRequest{}, r.Timeouts.Heartbeat, func(_ string, resp peer.DiscoveryResponse) {
		if found.Member != member {
			found = resp
		}
		if resp.Member == member {
			cancel()
		}
	})
	return found
}

// hasMoved reports whether a member has the new attributes that an applicant claims, which has
// proven that it knows the key. If the member responds where this leader has reached it before, its
// own statement decides. Otherwise, it must have been silent for moveAfter.
func (r *Roster) hasMoved(ctx context.Context, term uint64, m, to membership.Server) bool {
	switch {
	case m.Attributes == to.Attributes:
		return false
	case m.ID == string(r.Replica.Self):
		return to.Attributes == r.Joiner.Own.Attributes
	}
	lastAddr := cmp.Or(r.Port.LastLocation(m.ID).Addr, m.Raft)
	if found := r.nodeAt(ctx, m.ID, m.Raft, lastAddr); found.Member == m.ID {
		return found.Address == to.Address()
	}
	return r.silentFor(m, term) >= moveAfter
}

// silentFor returns the time since a member last responded to this leader, or since this node
// became the leader.
func (r *Roster) silentFor(m membership.Server, term uint64) time.Duration {
	lastAck := r.PeerProgress.LastAck(raft.ServerID(m.ID), term)
	return time.Since(clock.Later(lastAck, r.Elections.ElectedAt()))
}

// isGone reports whether a node with another data directory responds at the addresses of a member,
// and the member does not.
func (r *Roster) isGone(ctx context.Context, m membership.Server) bool {
	found := r.nodeAt(ctx, m.ID, r.Joiner.addresses(m)...).Member
	return found != "" && found != m.ID
}
