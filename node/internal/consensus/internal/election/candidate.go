package election

import (
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// Every poll and every response reports the sender's rank and whether it can still win, so a
// candidate keeps polling. A voter that has been asked for its vote, or has seen such a report,
// awaits that candidate until a leader sends an append, the candidate reports that it has lost, its
// process is known to have exited, or there has been no report for E. Until E after the last report
// that a candidate can win, it also supports no voter that ranks below the best of them.
//
// A candidate that gives up merely stops reporting that it can win, and becomes free to call
// another election. Until it does, raft keeps counting its votes, so a late vote can still elect
// it. It does not give up during a write, unless the write has taken longer than disk-timeout
// allows. Otherwise, it gives up once the granted and still possible votes fall short of a
// majority. A vote that is merely slow still counts, and is ruled out only in these cases:
//
//   - The voter refused it, or the request failed, which takes R if the voter is silent and 5R
//     otherwise. If the voter still responds to polls, the request is sent once more.
//   - Polls of the voter have kept failing for R, so its disk is stalled.
//   - The voter responds to a poll sent H after the request, is not writing and has not received
//     the request, so a firewall dropped it.
//   - The voter did not support the election and has not responded to any poll since the request.
//     This is usually the silent leader, and waiting for it would make every lost vote cost R.
//
// A candidate also gives up when it hears from a leader or learns of a later term, and if it has no
// outstanding requests E after calling the election or after the last result. In that case its disk
// is stalled, or raft has stopped counting votes.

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
