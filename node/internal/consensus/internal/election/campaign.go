package election

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

const (
	// slowVoterWait is how long a poll for support waits for all voters, although a majority would
	// be enough. The slowest voter may have the longest log.
	slowVoterWait = 40 * time.Millisecond
	// electionWait is the pause while this node or another one is expected to win an election.
	electionWait = 50 * time.Millisecond
	// raftBusyTimeout is how long raft may take to accept a message from this package.
	raftBusyTimeout = 50 * time.Millisecond

	// The pause between two attempts grows with the time without a leader, within these limits.
	minRetryPause = 10 * time.Millisecond
	maxRetryPause = 100 * time.Millisecond
)

// outcome is the result of one attempt to call an election.
type outcome struct {
	obstacle string        // why no election was called, if operators should know
	pause    time.Duration // the shortest pause before the next attempt
}

// replaceLeaders tries to call an election whenever this voter has a suspicion, until ctx is done.
func (e *Elections) replaceLeaders(ctx context.Context) {
	hasWarned := false // there is one warning for each time without a leader
	for ctx.Err() == nil {
		s, nextSuspicion := e.currentSuspicion()
		var retry <-chan time.Time // stays nil while there is no suspicion
		if s == nil {
			hasWarned = false
		} else {
			result, isDone := e.awaitAttempt(ctx, *s)
			age := clock.Now().Sub(s.Since)
			if age > e.timeouts.Heartbeat && result.obstacle != "" && !hasWarned {
				hasWarned = true
				e.logFor(*s).Warn("cannot elect a leader yet", zap.String("reason", result.obstacle))
			}
			if !isDone { // the wait has been the pause
				continue
			}
			retry = time.After(max(result.pause, min(age/10, maxRetryPause)))
		}
		select {
		case <-nextSuspicion:
		case <-retry:
		case <-ctx.Done():
		}
	}
}

// awaitAttempt runs tryElection, but waits for it only for a short time. An attempt may wait seconds
// for a silent voter, and must not hold up the next one, which may find a majority
// without that voter. The slow attempt continues, because the network may just be slow.
func (e *Elections) awaitAttempt(ctx context.Context, s Suspicion) (result outcome, isDone bool) {
	done := make(chan outcome, 1)
	e.cfg.Tasks.Go(func() { done <- e.tryElection(ctx, s) })
	select {
	case result = <-done:
		return result, true
	case <-time.After(max(maxRetryPause, e.timeouts.Election/10)):
		return outcome{obstacle: "too few voters are responding"}, false
	}
}

// tryElection makes one attempt to call an election. It polls the other voters for their support and
// their ranks, and calls the election if this node ranks first among a majority.
func (e *Elections) tryElection(ctx context.Context, s Suspicion) outcome {
	if e.cfg.Closing() || e.cfg.CheckFitness() != nil { // this node could not lead
		e.hasMajority.Store(false)
		return outcome{pause: maxRetryPause}
	}
	others, needed := e.replica.OtherVoters()
	voters := len(others) + 1
	own := e.rank()
	supporters := e.poll(ctx, s.Since, others, needed, SupportRequest{Rank: own})
	supporters = withoutLeader(supporters, needed)
	rivals := supporters
	if e.hasWaitedEnough(own, supporters, needed) {
		supporters, rivals = passOver(own, supporters)
	}
	e.hasMajority.Store(len(supporters) >= needed)
	if result := checkSupport(own, len(supporters), rivals, voters, e.replica.NameOf); result.obstacle != "" {
		return result
	}

	if !e.campaigning.TryLock() { // attempts may overlap: see awaitAttempt
		return outcome{pause: electionWait}
	}
	defer e.campaigning.Unlock()
	if e.mayStillWin() { // another election would discard the votes that are on their way
		return outcome{pause: electionWait}
	}
	// A leader only polls so that its remaining followers stop waiting for it. The responses show that
	// a majority is within its reach, so electing it again would gain nothing.
	if e.raft.State() == raft.Leader {
		return outcome{pause: electionWait}
	}
	if other := e.awaitedCandidate(); other != "" {
		return outcome{obstacle: e.replica.NameOf(raft.ServerID(other)) + " may still win its election", pause: electionWait}
	}
	if !e.Campaign(s, absentVoters(others, supporters)...) {
		return outcome{pause: minRetryPause}
	}
	e.recordElection(s, len(supporters)+1, voters)
	return outcome{pause: electionWait}
}

// withoutLeader leaves out a supporter that still leads, if the others are enough. A leader usually has the
// longest log, but calls no election, so waiting for it would only prolong the stall.
func withoutLeader(supporters []Rank, needed int) []Rank {
	others := slices.DeleteFunc(slices.Clone(supporters), func(r Rank) bool { return r.IsLeader })
	if len(others) < needed {
		return supporters
	}
	return others
}

// hasWaitedEnough reports whether, for two heartbeat timeouts, this node's polls have found a majority
// but also a higher-ranked voter.
func (e *Elections) hasWaitedEnough(own Rank, supporters []Rank, needed int) bool {
	isOutranked := len(supporters) >= needed && slices.ContainsFunc(supporters, func(r Rank) bool { return r.precedes(own) })
	if !isOutranked {
		e.outrankedSince.Store(nil)
		return false
	}
	since := e.outrankedSince.Load()
	if _, lastHeard, _ := e.leaderContact(); since == nil || lastHeard.After(*since) {
		since = new(clock.Now())
		e.outrankedSince.Store(since)
	}
	return time.Since(*since) >= 2*e.timeouts.Heartbeat
}

// passOver returns as rivals only the supporters that have a majority themselves. The others call no election.
// If they have a longer log, they would refuse their votes, so they no longer count as supporters either.
func passOver(own Rank, all []Rank) (supporters, rivals []Rank) {
	for _, r := range all {
		if r.HasMajority {
			rivals = append(rivals, r)
		}
		if r.HasMajority || r.compareLogs(own) <= 0 {
			supporters = append(supporters, r)
		}
	}
	return supporters, rivals
}

// checkSupport returns an outcome with an obstacle unless this node and its supporters are a
// majority, and this node precedes all rivals. A majority without a live leader shows that no
// leader can commit anything, so an election interrupts nothing.
func checkSupport(own Rank, supporters int, rivals []Rank, voters int, nameOf func(raft.ServerID) string) outcome {
	leaderless := supporters + 1
	if majority := membership.Majority(voters); leaderless < majority {
		const format = "only %d of %d voters report having no leader; an election needs %d"
		return outcome{obstacle: fmt.Sprintf(format, leaderless, voters, majority), pause: minRetryPause}
	}
	for _, r := range rivals {
		// That voter has a suspicion too, so it makes its own attempts. One that is stopping makes
		// none, but precedes only with a longer log, with which it would also refuse its vote.
		if r.precedes(own) {
			return outcome{obstacle: nameOf(raft.ServerID(r.ID)) + " takes precedence as a candidate", pause: electionWait}
		}
	}
	return outcome{}
}

// Campaign makes raft call an election immediately. It returns false if the suspicion no longer holds, if
// raft is busy for too long, or if it has only ended a lost election. The transport checks the
// suspicion at the last moment, so that a follower does not depose a leader that it has heard from
// during the poll. A candidate may depose such a leader, because EndCandidacy raises the term before
// that check. That costs one more election, but no write.
//
// absent has the voters that have not supported the election. Campaign is exported for tests.
func (e *Elections) Campaign(s Suspicion, absent ...raft.ServerID) bool {
	e.isCalling.Store(true)
	defer e.isCalling.Store(false)
	hasLost := e.electionTerm.Load() == e.raft.CurrentTerm()
	// A raft that is a candidate would ignore the call, and wait for its election timeout.
	if e.cfg.Transport.EndCandidacy(raftBusyTimeout) {
		// raft has forgotten the suspected leader, and counts the end of its candidacy as contact.
		s = e.newSuspicion("", clock.Now(), s.cause)
		if hasLost { // a rival may have won that election, which only the next poll shows
			e.suspect(s)
			return false
		}
	}
	term := e.raft.CurrentTerm() + 1
	// raft is still a candidate if it was too busy for EndCandidacy.
	isJustified := func() bool { return e.raft.State() != raft.Candidate && e.stillHolds(&s) }
	if !e.cfg.Transport.CallElection(raftBusyTimeout, isJustified, absent...) {
		return false
	}
	e.electionTerm.Store(term)
	return true
}

// absentVoters returns the voters that are not among the supporters.
func absentVoters(voters []string, supporters []Rank) (absent []raft.ServerID) {
	for _, id := range voters {
		if !slices.ContainsFunc(supporters, func(r Rank) bool { return r.ID == id }) {
			absent = append(absent, raft.ServerID(id))
		}
	}
	return absent
}

// mayStillWin reports whether this node is a candidate whose election is not lost yet. raft's state
// alone does not show that: it stays a candidate until its election timeout.
func (e *Elections) mayStillWin() bool {
	if e.isCalling.Load() { // EndCandidacy writes a term, and raft is a follower in the meantime
		return true
	}
	if e.raft.State() != raft.Candidate || e.replica.Leader() != "" {
		return false
	}
	if e.cfg.IsWriting() { // the term, or this node's own vote
		return true
	}
	return e.cfg.Transport.MayWin(len(e.replica.Voters()), e.timeouts.Election)
}

// recordElection counts and logs an election that this node has called.
func (e *Elections) recordElection(s Suspicion, agreed, voters int) {
	if s.isCrash {
		e.CrashElections.Add(1)
	}
	now := clock.Now()
	log := e.logFor(s)
	if !s.silentSince.IsZero() {
		log = log.With(zap.Duration("silence", now.Sub(s.silentSince)))
	}
	log.Info("election called",
		zap.Duration("late", e.TimerDelay()),
		zap.Duration("took", now.Sub(s.Since)),
		zap.Int("agreed", agreed),
		zap.Int("voters", voters))
}
