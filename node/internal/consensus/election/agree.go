package election

import (
	"cmp"
	"fmt"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/membership"
)

// Rank orders the voters that could call an election. The voter with the longest log comes first, as in Raft's votes (Raft,
// section 5.4.1). Among equal logs, a voter that has just started comes last: it does not serve clients yet.
type Rank struct {
	ID        string `json:"id"`
	Term      uint64 `json:"term"`  // of the last log entry
	Index     uint64 `json:"index"` // of the last log entry
	Restarted bool   `json:"restarted,omitempty"`
}

// before reports whether r should call the election rather than o.
func (r Rank) before(o Rank) bool {
	if logs := cmp.Or(cmp.Compare(r.Term, o.Term), cmp.Compare(r.Index, o.Index)); logs != 0 {
		return logs > 0
	}
	if r.Restarted != o.Restarted {
		return o.Restarted
	}
	return r.ID < o.ID
}

// opinion is a voter's answer to a SupportRequest.
type opinion struct {
	Rank     Rank `json:"rank"`
	Supports bool `json:"supports"` // the voter has no living leader
	Promised bool `json:"promised"` // the voter leaves the election to the sender of the SupportRequest
}

// ballot is the answer of one voter, or the error that came in its place.
type ballot struct {
	voter string // its name
	opinion
	err error
}

// supporting counts the voters without a living leader, including this node.
func supporting(ballots []ballot) int {
	return 1 + count(ballots, func(b ballot) bool { return b.Supports })
}

// promised counts the voters that leave the election to this node, including itself.
func promised(ballots []ballot) int {
	return 1 + count(ballots, func(b ballot) bool { return b.Promised })
}

func count(ballots []ballot, is func(ballot) bool) (n int) {
	for _, b := range ballots {
		if b.err == nil && is(b) {
			n++
		}
	}
	return n
}

// mayCampaign decides whether this node may ask for promises. If it may not, mayCampaign returns the reason, and the pause
// before the next attempt.
func mayCampaign(self Rank, voters int, ballots []ballot) attempt {
	if n, need := supporting(ballots), membership.Majority(voters); n < need {
		return attempt{fmt.Sprintf("%d of %d voters answer that they have no leader, and an election needs %d", n, voters, need), minRetryPause}
	}
	for _, b := range ballots {
		if b.err == nil && b.Supports && b.Rank.before(self) {
			return attempt{fmt.Sprintf("%s goes first", b.voter), betterCandidateWait}
		}
	}
	return attempt{}
}

// promises holds the last promise of a node: the voter that may call the next election without competition from this node,
// which may be the node itself. Promises only prevent split votes. raft's votes, which are on disk, decide which voter leads.
type promises struct {
	mu           sync.Mutex
	to           string
	given, until time.Time
}

// give promises the next election to a voter, unless an earlier promise prevents that. It returns the voter that has the
// promise. heard is when a leader last sent an append, which ends earlier promises.
func (p *promises) give(to string, heard time.Time, lasts time.Duration) (holder string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := clock.Now(); p.to == to || !now.Before(p.until) || heard.After(p.given) {
		p.to, p.given, p.until = to, now, now.Add(lasts)
	}
	return p.to
}

// madeTo returns when a voter got its promise, or the zero time if it has none that is still valid.
func (p *promises) madeTo(voter string) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.to != voter || !clock.Now().Before(p.until) {
		return time.Time{}
	}
	return p.given
}

// withdraw ends the promise to a voter, if it has one.
func (p *promises) withdraw(voter string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.to == voter {
		p.to, p.until = "", time.Time{}
	}
}
