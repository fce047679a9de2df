package election

import (
	"cmp"
	"strconv"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/hashicorp/raft"
)

// suspicionWait is how long a voter that is asked for support waits for a suspicion of its own. The
// voters do not notice a leader failure at the same moment: their last heartbeats may be half of
// the leader timeout apart, and their ticks by 50 ms more.
const suspicionWait = 200 * time.Millisecond

// SupportRPC is the request with which a voter prepares an election. Unlike a vote, it changes no
// term and writes nothing to a disk, so a voter that is wrong about the leader disturbs no other.
var SupportRPC = peer.RPC[SupportRequest, supportResponse]{Name: "election", ResponseField: "support"}

// SupportRequest asks a voter whether it has no live leader either.
type SupportRequest struct {
	Rank Rank `json:"rank"` // of the sender
}

type supportResponse struct {
	Rank     Rank `json:"rank"`     // of the responding voter
	Supports bool `json:"supports"` // the voter has no live leader, and prefers no other candidate

	// These show a candidate whether its request for a vote is lost: see canVote.
	AskedInTerm uint64 `json:"asked_in_term,omitempty"`
	IsWriting   bool   `json:"is_writing,omitempty"`
}

// HandleSupport responds to SupportRPC. It returns an error if this node could not vote.
//
// Whether the sender and this node are voters does not matter, as for the vote itself. The sender's log may
// have a promotion of either that this node's log lacks. In a new cluster, only the sender has a log.
func (e *Elections) HandleSupport(from membership.Self, req SupportRequest) (resp supportResponse, err error) {
	if err := e.cfg.CheckFitness(); err != nil { // raft could not write its vote
		return resp, err
	}
	// There is no reason to wait until watchSilence has counted its ticks if raft knows no leader,
	// or if the sender is that leader, which has therefore lost its majority or restarted.
	// followedLeader also returns "" at a leader and at a learner, but suspect stores nothing there.
	switch e.followedLeader() {
	case "":
		e.suspectNoLeader(clock.Now())
	case from.ID:
		// A leader's last entry is from its own term, so an earlier term means that the request
		// predates its election.
		if req.Rank.Term >= e.raft.CurrentTerm() {
			e.suspect(e.newSuspicion(from.ID, clock.Now(), errLeaderAsks))
		}
	}
	_, _, isVoter := e.leaderContact()
	isLeaderlessLearner := !isVoter && e.replica.Leader() == ""
	resp.Supports = isLeaderlessLearner || e.awaitSuspicion()
	resp.Rank = e.rank() // only now does it include the last appends of a crashed leader
	resp.IsWriting = e.cfg.IsWriting()
	resp.AskedInTerm = e.cfg.Transport.AskedInTerm()
	req.Rank.ID = from.ID
	e.noteCandidate(req.Rank)
	if e.prefersOtherCandidate(req.Rank) {
		resp.Supports = false
	}
	if resp.Supports {
		e.cfg.Transport.NoteSupport(req.Rank.Term)
	}
	return resp, nil
}

// awaitSuspicion reports whether this node has a suspicion, or gets one within suspicionWait.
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

// Rank orders the voters that could call an election, so that all of them choose the same one.
type Rank struct {
	ID    string `json:"id"`
	Term  uint64 `json:"term"`  // of the last log entry
	Index uint64 `json:"index"` // of the last log entry
	// Unready means that the voter is stopping, or would have to work through a backlog of entries
	// before it could serve as the leader.
	Unready bool `json:"unready,omitempty"`
	// DiskStall is the result of Config.DiskStall, in ns.
	DiskStall time.Duration `json:"disk_stall,omitempty"`
	// MayWin means that the voter is a candidate whose votes are on their way. It does not affect
	// the order.
	MayWin bool `json:"may_win,omitempty"`
	// HasMajority means that the voter's last poll has found enough support for an election. It does
	// not affect the order either.
	HasMajority bool `json:"has_majority,omitempty"`
	// IsLeader means that the voter's raft has not stepped down yet: see withoutLeader.
	IsLeader bool `json:"is_leader,omitempty"`
}

// precedes reports whether r should call the election rather than other. The longest log comes
// first, because its owner would refuse its vote to the others (Raft, section 5.4.1). Among equal
// logs, a voter that is still catching up or is stopping comes last, because it serves no clients.
// Then the faster disk comes first, because a leader with a slow one would step aside again.
func (r Rank) precedes(other Rank) bool {
	if byLog := r.compareLogs(other); byLog != 0 {
		return byLog > 0
	}
	if r.Unready != other.Unready {
		return other.Unready
	}
	if r.DiskStall != other.DiskStall {
		return r.DiskStall < other.DiskStall
	}
	return r.ID < other.ID
}

// compareLogs returns a positive number if r has the longer log, and a negative one if other has.
func (r Rank) compareLogs(other Rank) int {
	return cmp.Or(cmp.Compare(r.Term, other.Term), cmp.Compare(r.Index, other.Index))
}

// rank returns this node's rank. raft reveals the term of its last entry only in its statistics,
// which are text.
func (e *Elections) rank() Rank {
	stats := e.raft.Stats()
	number := func(name string) uint64 {
		n, _ := strconv.ParseUint(stats[name], 10, 64) // raft formats these itself
		return n
	}
	r := Rank{
		ID:          string(e.self),
		Term:        number("last_log_term"),
		Index:       number("last_log_index"),
		Unready:     e.checkCaughtUp() != nil || e.cfg.Closing(),
		DiskStall:   e.cfg.DiskStall(),
		MayWin:      e.mayStillWin(),
		HasMajority: e.hasMajority.Load(),
		IsLeader:    e.raft.State() == raft.Leader,
	}
	// Right after a snapshot was installed, the log ends before it.
	if index := number("last_snapshot_index"); index > r.Index {
		r.Term = number("last_snapshot_term")
		r.Index = index
	}
	return r
}
