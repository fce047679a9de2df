package election

import (
	"cmp"
	"strconv"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/hashicorp/raft"
)

// suspicionWait is how long a polled voter waits to see whether it also suspects the leader. Voters
// don't all notice a failure at once: their last heartbeats can be half a leader timeout apart, and
// their ticks can add another 50 ms.
const suspicionWait = 200 * time.Millisecond

// SupportRPC polls a voter before an election is called. Unlike a vote request, it doesn't change
// the term or write to disk, so a node that wrongly suspects the leader does no harm.
var SupportRPC = peer.RPC[SupportRequest, supportResponse]{Name: "election", ResponseField: "support"}

// A SupportRequest asks a voter whether it has also lost its leader.
type SupportRequest struct {
	Rank Rank `json:"rank"` // the sender's rank
}

type supportResponse struct {
	Rank     Rank `json:"rank"`     // the responder's rank
	Supports bool `json:"supports"` // true if it has no live leader and doesn't prefer another candidate

	// A candidate uses these fields to detect a lost vote request; see canVote.
	VoteRequestTerm uint64 `json:"asked_in_term,omitempty"`
	Writing         bool   `json:"is_writing,omitempty"`
}

// HandleSupport responds to SupportRPC. It returns an error if this node is unable to vote.
//
// As with the vote itself, we don't check that either node is a voter, because the sender's log may
// contain a promotion that we haven't seen. In a new cluster, only the sender has a log at all.
func (e *Elections) HandleSupport(from membership.Self, req SupportRequest) (resp supportResponse, err error) {
	if err := e.cfg.Standing.Check(standing.Replicate); err != nil { // raft would be unable to persist its vote
		return resp, err
	}

	// Don't wait for watchSilence if we have no known leader, or if the request comes from the
	// leader itself, which means that it has lost its majority or restarted. followedLeader also
	// returns "" on leaders and learners, but suspect is a no-op in those cases.
	switch e.followedLeader() {
	case "":
		e.suspectNoLeader(clock.Now())
	case from.ID:
		// A leader's last entry is from its own term, so an earlier term means that the request
		// predates its election.
		if req.Rank.Term >= e.raft.CurrentTerm() {
			e.suspect(e.newSuspicion(from.ID, clock.Now(), errLeaderRequestedElection))
		}
	}

	_, _, isVoter := e.leaderContact()
	isLeaderlessLearner := !isVoter && e.replica.Leader() == ""
	resp.Supports = isLeaderlessLearner || e.awaitSuspicion()
	resp.Rank = e.rank() // after the wait, so that it includes a crashed leader's final appends
	resp.Writing = e.cfg.IsWriting()
	resp.VoteRequestTerm = e.cfg.Transport.VoteRequestTerm()

	req.Rank.ID = from.ID
	e.recordCandidate(req.Rank)
	if e.prefersOtherCandidate(req.Rank) {
		resp.Supports = false
	}
	return resp, nil
}

// awaitSuspicion waits up to suspicionWait for this node to suspect the leader, and reports whether
// it does.
func (e *Elections) awaitSuspicion() bool {
	timeout := time.After(suspicionWait)
	for {
		s, next := e.currentSuspicion()
		if s != nil {
			return true
		}
		select {
		case <-next:
		case <-timeout:
			return false
		}
	}
}

// Rank orders the voters so that they all agree on which one should call an election.
type Rank struct {
	ID    string `json:"id"`
	Term  uint64 `json:"term"`  // term of the last log entry
	Index uint64 `json:"index"` // index of the last log entry

	// LacksTokens means that the voter would serve no clients, and would pass leadership on.
	LacksTokens bool `json:"lacks_tokens,omitempty"`
	// Unready means that the voter is stopping, or would have to work through a backlog of entries
	// before it could serve as the leader.
	Unready bool `json:"unready,omitempty"`
	// DiskStall is the voter's worst recent disk stall, encoded in nanoseconds. See
	// Config.DiskStall.
	DiskStall time.Duration `json:"disk_stall,omitempty"`

	// MayWin is true if the voter is a candidate with votes still in flight. It does not affect the
	// ordering.
	MayWin bool `json:"may_win,omitempty"`
	// HasMajority is true if the voter's last poll found enough support for an election. It does
	// not affect the ordering.
	HasMajority bool `json:"has_majority,omitempty"`
	// IsLeader is true if the voter is a leader that has not stepped down yet; see withoutLeader.
	IsLeader bool `json:"is_leader,omitempty"`
}

// outranks reports whether r should call the election in preference to other. The longer log wins,
// since that voter would never vote for the other (Raft paper, section 5.4.1). If the logs are
// equal, we avoid a voter that lacks tokens, is catching up or is shutting down, because it can't
// serve clients. After that we prefer the faster disk, because a leader with a slow disk would just
// step aside again.
func (r Rank) outranks(other Rank) bool {
	if byLog := r.compareLogs(other); byLog != 0 {
		return byLog > 0
	}
	if r.LacksTokens != other.LacksTokens {
		return other.LacksTokens
	}
	if r.Unready != other.Unready {
		return other.Unready
	}
	if r.DiskStall != other.DiskStall {
		return r.DiskStall < other.DiskStall
	}
	return r.ID < other.ID
}

// compareLogs returns a positive number if r's log is more up to date than other's, a negative
// number if it is less so, and zero if they are equal.
func (r Rank) compareLogs(other Rank) int {
	return cmp.Or(cmp.Compare(r.Term, other.Term), cmp.Compare(r.Index, other.Index))
}

// rank returns this node's rank. It has to parse raft's stats, because raft doesn't expose the term
// of its last entry in any other way.
func (e *Elections) rank() Rank {
	stats := e.raft.Stats()
	stat := func(name string) uint64 {
		n, _ := strconv.ParseUint(stats[name], 10, 64) // always a valid number
		return n
	}

	r := Rank{
		ID:          string(e.self),
		Term:        stat("last_log_term"),
		Index:       stat("last_log_index"),
		LacksTokens: e.cfg.Standing.Has(standing.LacksTokens),
		Unready:     e.checkCaughtUp() != nil || e.cfg.Standing.Check(standing.TakeOver) != nil,
		DiskStall:   e.cfg.DiskStall(),
		MayWin:      e.mayStillWin(),
		HasMajority: e.hasMajority.Load(),
		IsLeader:    e.raft.State() == raft.Leader,
	}

	// The log can be behind a snapshot that has just been installed.
	if index := stat("last_snapshot_index"); index > r.Index {
		r.Term = stat("last_snapshot_term")
		r.Index = index
	}
	return r
}
