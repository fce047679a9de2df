package election

import (
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// A candidateTracker tracks what other voters have reported about their own campaigns. The zero
// value is ready to use.
type candidateTracker struct {
	mu sync.Mutex

	// awaited is the id of a candidate that can still win, if any. While it is set, we neither call
	// nor support another election, since that would discard the votes in flight. Withholding our
	// support also holds back voters that can't reach the candidate directly.
	awaited    string
	reportedAt time.Time // time of the awaited candidate's last report

	// best is the highest-ranked candidate, even if it has since lost. Without it, two candidates
	// that can't reach each other would keep campaigning simultaneously and splitting the vote.
	best Rank
}

// recordCandidate records whether a voter can still win, as reported in its poll request or
// response.
func (e *Elections) recordCandidate(voter Rank) {
	c := e.lockCandidates()
	defer c.mu.Unlock()

	if c.best.ID == voter.ID { // its rank can change, for example when it shuts down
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
	if c.best.ID == "" || voter.outranks(c.best) {
		c.best = voter
	}
}

// AwaitCandidate treats a vote request as the candidate's first report that it can win. Without
// this, the nodes that just voted for it could agree on another election before learning that it
// won.
func (e *Elections) AwaitCandidate(id raft.ServerID) {
	c := e.lockCandidates()
	defer c.mu.Unlock()
	c.awaited = string(id)
	c.reportedAt = clock.Now()
}

// forgetCandidate stops tracking a voter whose process has exited.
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

// awaitedCandidate returns the id of the candidate this node is waiting for, or "" if there is
// none.
func (e *Elections) awaitedCandidate() string {
	c := e.lockCandidates()
	defer c.mu.Unlock()
	return c.awaited
}

// prefersOtherCandidate reports whether we should withhold support from voter, either because
// another candidate can still win or because a higher-ranked one lost and should be the first to
// retry.
func (e *Elections) prefersOtherCandidate(voter Rank) bool {
	c := e.lockCandidates()
	defer c.mu.Unlock()
	if c.awaited != "" {
		return c.awaited != voter.ID
	}
	return c.best.ID != "" && c.best.ID != voter.ID && c.best.outranks(voter)
}

// lockCandidates locks and returns the tracker after discarding expired reports. They expire when a
// leader's append arrives, or one election timeout after the awaited candidate last reported. The
// caller must unlock the tracker.
func (e *Elections) lockCandidates() *candidateTracker {
	lastAppend := e.cfg.PeerProgress.LastAppend().At
	c := &e.candidates
	c.mu.Lock()
	if time.Since(c.reportedAt) >= e.timeouts.Election || c.reportedAt.Before(lastAppend) {
		c.awaited = ""
		c.best = Rank{}
	}
	return c
}
