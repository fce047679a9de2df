package election

import (
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// otherCandidates is what other voters have reported of their elections. The zero value has no report.
type otherCandidates struct {
	mu sync.Mutex
	// awaited is the id of a candidate that may still win, or "". A second election would discard the votes
	// that are on their way, so this node neither calls one nor supports one in the meantime. That also holds
	// back the voters that cannot reach the candidate themselves.
	awaited    string
	reportedAt time.Time // by awaited
	// best ranks first among the candidates, even if it has lost. Two candidates that cannot reach each
	// other would otherwise call their elections together, and split the votes, again and again.
	best Rank
}

// noteCandidate records whether a voter may still win, as its poll or its response has reported.
func (e *Elections) noteCandidate(voter Rank) {
	c := e.lockCandidates()
	defer c.mu.Unlock()
	if c.best.ID == voter.ID { // it ranks lower once it is stopping
		c.best = voter
	}
	if !voter.MayWin {
		if c.awaited == voter.ID {
			c.awaited = ""
		}
		return
	}
	if c.awaited == "" || c.awaited == voter.ID {
		c.awaited = voter.ID
		c.reportedAt = clock.Now()
	}
	if c.best.ID == "" || voter.precedes(c.best) {
		c.best = voter
	}
}

// AwaitCandidate records that a candidate has asked for this node's vote, which is its first report. Otherwise
// those that have just voted for it could agree on another election before they hear of its victory.
func (e *Elections) AwaitCandidate(id raft.ServerID) {
	c := e.lockCandidates()
	defer c.mu.Unlock()
	c.awaited = string(id)
	c.reportedAt = clock.Now()
}

// forgetCandidate records that a voter's process has exited.
func (e *Elections) forgetCandidate(id string) {
	c := e.lockCandidates()
	defer c.mu.Unlock()
	if c.awaited == id {
		c.awaited = ""
	}
	if c.best.ID == id {
		c.best = Rank{}
	}
}

// awaitedCandidate returns the id of the candidate that this node waits for, or "".
func (e *Elections) awaitedCandidate() string {
	c := e.lockCandidates()
	defer c.mu.Unlock()
	return c.awaited
}

// prefersOtherCandidate reports whether a candidate other than this voter may still win, or goes first
// after a lost election.
func (e *Elections) prefersOtherCandidate(voter Rank) bool {
	c := e.lockCandidates()
	defer c.mu.Unlock()
	if c.awaited != "" {
		return c.awaited != voter.ID
	}
	return c.best.ID != "" && c.best.ID != voter.ID && c.best.precedes(voter)
}

// lockCandidates returns the reports that still count, with their mutex locked. They count for an election
// timeout after the last one of the awaited candidate, or until the next append of a leader.
func (e *Elections) lockCandidates() *otherCandidates {
	lastAppend := e.cfg.PeerProgress.LastAppend().At
	c := &e.candidates
	c.mu.Lock()
	if time.Since(c.reportedAt) >= e.timeouts.Election || c.reportedAt.Before(lastAppend) {
		c.awaited = ""
		c.best = Rank{}
	}
	return c
}
