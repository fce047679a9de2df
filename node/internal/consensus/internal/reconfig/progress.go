package reconfig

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
	Name             string `json:"name"`
	IsLeader         bool   `json:"leads"`   // whether the member is the primary
	LeaderID         string `json:"follows"` // the leader it is receiving appends from, if any
	Term             uint64 `json:"term"`
	Applied          uint64 `json:"applied"`
	PermanentLearner bool   `json:"learner"`                    // must not be promoted
	CatchUpPercent   *int   `json:"catch_up_percent,omitempty"` // see healthcheck.Report
	TokensFile       bool   `json:"tokens_file,omitempty"`
	NoTokens         bool   `json:"no_tokens,omitempty"` // is configured to serve without a tokens file
	// Members lists the member ids according to the responder's log.
	Members   []string `json:"members"`
	NameTaken bool     `json:"taken"` // the caller's name now belongs to a different member
}

var statusRPC = peer.RPC[struct{}, Status]{Name: "progress", ResponseField: "progress"}

// handleStatus returns this node's status to another member.
func (r *Reconfigurer) handleStatus(from membership.Self, _ struct{}) (Status, error) {
	report := r.Role.Report()
	status := Status{
		Name:             r.Joiner.Local.Name,
		IsLeader:         report.Primary,
		Term:             report.Term,
		Applied:          report.Applied,
		PermanentLearner: r.PermanentLearner,
		CatchUpPercent:   report.CatchUpPercent,
		TokensFile:       r.Role.TokensFile,
		NoTokens:         r.Role.NoTokens,
	}
	if report.Following {
		status.LeaderID = string(r.Replica.Leader())
	}

	for _, m := range r.Replica.Members() {
		status.Members = append(status.Members, m.ID)
		if m.Name == from.Name && m.ID != from.ID {
			status.NameTaken = true
		}
	}
	return status, nil
}

// fetchStatus requests a member's status. ok is false if the member doesn't respond.
func (r *Reconfigurer) fetchStatus(ctx context.Context, m membership.Server) (s Status, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeouts.Election)
	defer cancel()

	s, err := statusRPC.Call(ctx, r.Port, m.ID, struct{}{})
	if err != nil {
		// Keep only the catch-up progress. The member may restart with different settings, but it
		// will still have the same data.
		r.statuses.Store(m.ID, Status{CatchUpPercent: r.LastStatus(m.ID).CatchUpPercent})
		return s, false
	}
	r.statuses.Store(m.ID, s)
	return s, true
}

// LastStatus returns the status most recently reported by a member, or the zero value if there is
// none. If the last request failed, only CatchUpPercent is set.
func (r *Reconfigurer) LastStatus(id string) Status {
	stored, _ := r.statuses.Load(id)
	status, _ := stored.(Status)
	return status
}

// surveyMembers queries every member's progress and returns the leader's view of the cluster.
func (r *Reconfigurer) surveyMembers(ctx context.Context) membership.State {
	self := string(r.Replica.Self)
	members := r.Replica.Members()
	term := r.Replica.Raft.CurrentTerm()
	s := membership.State{
		Self:   self,
		Latest: members,
		// We only need to check the term, since raft itself delays a change until the previous one
		// is committed.
		Settled:           r.Replica.FSM.Term.Load() == term,
		Applicants:        r.currentApplicants(),
		Following:         map[string]bool{self: true},
		Gone:              map[string]bool{},
		Moved:             map[string]membership.Server{},
		CaughtUp:          map[string]bool{},
		PermanentLearners: map[string]bool{},
		NameAllowed:       r.nameAllowed,
		HasExpectedAddr:   r.hasExpectedAddr,
	}

	var mu sync.Mutex // guards the maps in s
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
			goneCh := make(chan bool, 1)
			checkGone := sync.OnceFunc(func() {
				wg.Go(func() { goneCh <- r.isGone(ctx, m) })
			})
			if r.timeSinceContact(m, term) > r.Timeouts.Heartbeat {
				checkGone() // start early, since both requests are liable to time out
			}

			status, responded := r.fetchStatus(ctx, m)
			following := responded && status.LeaderID == self && status.Term == term
			gone := false
			if !responded {
				checkGone()
				gone = <-goneCh
			}
			caughtUp := following && (m.Voter || r.awaitCatchUp(ctx, m, term))

			mu.Lock()
			defer mu.Unlock()
			s.Following[m.ID] = following
			s.Gone[m.ID] = gone
			s.CaughtUp[m.ID] = caughtUp
			s.PermanentLearners[m.ID] = following && status.PermanentLearner
		})
	}

	wg.Wait()
	return s
}

// awaitCatchUp reports whether a learner manages to apply everything currently in the leader's log
// within an election timeout. If so, it is safe to promote: should the majority depend on it, the
// cluster won't stall for any longer than it does during an election (Ongaro's thesis, section
// 4.2.1). If not, we try again in the next round.
func (r *Reconfigurer) awaitCatchUp(ctx context.Context, m membership.Server, term uint64) bool {
	target := r.Replica.Raft.LastIndex()
	ctx, cancel := context.WithTimeout(ctx, r.Timeouts.Election)
	defer cancel()

	for {
		status, responded := r.fetchStatus(ctx, m)
		switch {
		case !responded, status.LeaderID != string(r.Replica.Self), status.Term != term:
			return false
		case status.Applied >= target:
			return true
		case !clock.Sleep(ctx, progressInterval):
			return false
		}
	}
}

// moveGracePeriod is how long a member must be unresponsive before the leader accepts a new address
// for it. This stops a copy of its data directory from taking its place during a restart.
const moveGracePeriod = 3 * time.Second

// nodeAt finds out which node is running at the given addresses. It prefers a response from member,
// falls back to any other node's, and returns the zero value if nobody responds.
func (r *Reconfigurer) nodeAt(ctx context.Context, member string, addresses ...string) (found peer.DiscoveryResponse) {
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

// hasMoved reports whether to accept an applicant's claim that member m has new attributes. The
// applicant has already proved that it knows the cluster key. If m still responds at its old
// address, we go by what it says there. Otherwise it must have been unresponsive for
// moveGracePeriod.
func (r *Reconfigurer) hasMoved(ctx context.Context, term uint64, m, to membership.Server) bool {
	switch {
	case m.Attributes == to.Attributes:
		return false
	case m.ID == string(r.Replica.Self):
		return to.Attributes == r.Joiner.Local.Attributes
	}

	lastAddr := cmp.Or(r.Port.LastLocation(m.ID).Addr, m.Raft)
	if found := r.nodeAt(ctx, m.ID, m.Raft, lastAddr); found.Member == m.ID {
		return found.Address == to.Address()
	}
	return r.timeSinceContact(m, term) >= moveGracePeriod
}

// timeSinceContact returns the time since m last responded or this node became the leader, whichever is
// more recent.
func (r *Reconfigurer) timeSinceContact(m membership.Server, term uint64) time.Duration {
	lastAck := r.PeerProgress.LastAck(raft.ServerID(m.ID), term)
	return time.Since(clock.Later(lastAck, r.Elections.ElectedAt()))
}

// isGone reports whether a node with a different data directory is responding at m's addresses
// instead of m.
func (r *Reconfigurer) isGone(ctx context.Context, m membership.Server) bool {
	found := r.nodeAt(ctx, m.ID, r.Joiner.addresses(m)...).Member
	return found != "" && found != m.ID
}
