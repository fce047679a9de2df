package election

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// A voter with a suspicion polls the others, which neither changes the term nor writes to disk. It
// becomes a candidate if a majority supports it, it ranks first and it is not awaiting another
// candidate.
//
//   - A poll waits up to R for a majority. A polled voter waits 200 ms to see whether it also
//     suspects the leader, since the voters' last heartbeats and ticks can be that far apart.
//   - Polls for the same suspicion overlap and share their requests to a slow voter: a new poll
//     starts after E/10, and a new request after H. A silent voter therefore does not delay polls,
//     and a slow one is not flooded.
//   - After 2H, the voter skips higher-ranked voters that have no majority themselves, since they
//     will never call an election. Nor will a supporter that is still the leader, so the voter
//     skips it immediately if it has a majority without it.
//   - If the voter has lost an election but raft is still a candidate, the next election requires
//     two polls that find a majority, since a rival may have won in the meantime. In between, the
//     voter turns raft into a follower, which writes a new term. That term can still depose the
//     rival once.

const (
	// slowVoterWait is how long a poll waits for every voter even though a majority would suffice,
	// since the slowest voter may have the longest log.
	slowVoterWait = 40 * time.Millisecond

	// electionWait is the retry delay while we expect some node, possibly this one, to win an
	// election.
	electionWait = 50 * time.Millisecond

	// raftBusyTimeout is how long we wait for raft to accept a message.
	raftBusyTimeout = 50 * time.Millisecond

	// Bounds on the delay between attempts, which grows the longer we go without a leader.
	minRetryDelay = 10 * time.Millisecond
	maxRetryDelay = 100 * time.Millisecond
)

// An attemptResult is the result of one attempt to call an election.
type attemptResult struct {
	reason     string        // why no election was called; empty if not worth logging
	retryAfter time.Duration // minimum delay before the next attempt
}

// replaceLeaders keeps trying to call an election whenever this voter suspects that there is no
// live leader. It runs until ctx is done.
func (e *Elections) replaceLeaders(ctx context.Context) {
	warned := false // warn only once per leaderless period
	for ctx.Err() == nil {
		s, nextSuspicion := e.currentSuspicion()
		var retry <-chan time.Time // nil while there is no suspicion
		if s == nil {
			warned = false
		} else {
			result, finished := e.awaitAttempt(ctx, *s)
			age := clock.Now().Sub(s.Since)
			if age > e.timeouts.Heartbeat && result.reason != "" && !warned {
				warned = true
				e.logFor(*s).Warn("cannot elect a leader yet", zap.String("reason", result.reason))
			}
			if !finished { // we already waited, so retry immediately
				continue
			}
			retry = time.After(max(result.retryAfter, min(age/10, maxRetryDelay)))
		}

		select {
		case <-nextSuspicion:
		case <-retry:
		case <-ctx.Done():
		}
	}
}

// awaitAttempt starts tryElection in the background and waits briefly for its result. An attempt
// can block for seconds on an unresponsive voter, and that must not delay the next attempt, which
// might reach a majority without it. The slow attempt is left running in case the network is merely
// slow.
func (e *Elections) awaitAttempt(ctx context.Context, s Suspicion) (result attemptResult, finished bool) {
	done := make(chan attemptResult, 1)
	e.cfg.Tasks.Go(func() { done <- e.tryElection(ctx, s) })

	select {
	case result = <-done:
		return result, true
	case <-time.After(max(maxRetryDelay, e.timeouts.Election/10)):
		return attemptResult{reason: "too few voters are responding"}, false
	}
}

// tryElection makes one attempt to call an election. It polls the other voters, and goes ahead if a
// majority supports an election and this node has the highest rank among them.
func (e *Elections) tryElection(ctx context.Context, s Suspicion) attemptResult {
	if e.cfg.Standing.Check(standing.Campaign) != nil {
		e.hasMajority.Store(false)
		return attemptResult{retryAfter: maxRetryDelay}
	}

	others, needed := e.replica.OtherVoters()
	voters := len(others) + 1
	own := e.rank()
	polled := others
	if e.isEarly(s) { // the poll would wait for the dead host
		polled = slices.DeleteFunc(slices.Clone(others), func(id string) bool { return id == s.Leader.ID })
	}
	supporters := e.poll(ctx, s.Since, polled, needed, SupportRequest{Rank: own})
	supporters = withoutLeader(supporters, needed)

	rivals := supporters
	if e.outrankedTooLong(own, supporters, needed) {
		supporters, rivals = skipIsolatedVoters(own, supporters)
	}
	e.hasMajority.Store(len(supporters) >= needed)
	if result := checkSupport(own, len(supporters), rivals, voters, e.replica.NameOf); result.reason != "" {
		return result
	}

	if !e.campaignMu.TryLock() { // attempts can overlap; see awaitAttempt
		return attemptResult{retryAfter: electionWait}
	}
	defer e.campaignMu.Unlock()

	if e.mayStillWin() { // a new election would discard the votes in flight
		return attemptResult{retryAfter: electionWait}
	}

	// A leader polls only so that its remaining followers stop waiting for it. Having got this far,
	// it can evidently reach a majority, so there is no point in re-electing it.
	if e.raft.State() == raft.Leader {
		return attemptResult{retryAfter: electionWait}
	}
	if other := e.awaitedCandidate(); other != "" {
		return attemptResult{reason: e.replica.NameOf(raft.ServerID(other)) + " may still win its election", retryAfter: electionWait}
	}

	if !e.Campaign(s, absentVoters(others, supporters)...) {
		return attemptResult{retryAfter: minRetryDelay}
	}
	e.recordElection(s, len(supporters)+1, voters)
	return attemptResult{retryAfter: electionWait}
}

// withoutLeader filters out any supporter that is still the leader, provided that enough supporters
// remain. A leader usually has the longest log but won't call an election, so deferring to it would
// only prolong the outage.
func withoutLeader(supporters []Rank, needed int) []Rank {
	others := slices.DeleteFunc(slices.Clone(supporters), func(r Rank) bool { return r.IsLeader })
	if len(others) < needed {
		return supporters
	}
	return others
}

// outrankedTooLong reports whether this node has had majority support for two heartbeat timeouts,
// but has been deferring to a higher-ranked voter all that time.
func (e *Elections) outrankedTooLong(own Rank, supporters []Rank, needed int) bool {
	outranked := len(supporters) >= needed && slices.ContainsFunc(supporters, func(r Rank) bool { return r.outranks(own) })
	if !outranked {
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

// skipIsolatedVoters splits the poll results into supporters and rivals. A voter that has no
// majority of its own won't call an election, so it is not a rival. If its log is longer than ours
// it won't vote for us, so it is not a supporter either.
func skipIsolatedVoters(own Rank, all []Rank) (supporters, rivals []Rank) {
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

// checkSupport decides whether this node may call an election. It returns the zero value if the
// node and its supporters form a majority and it outranks all its rivals. When a majority has no
// live leader, nothing can be committed anyway, so an election causes no disruption.
func checkSupport(own Rank, supporters int, rivals []Rank, voters int, nameOf func(raft.ServerID) string) attemptResult {
	leaderless := supporters + 1
	if majority := membership.Majority(voters); leaderless < majority {
		const format = "only %d of %d voters report having no leader; an election needs %d"
		return attemptResult{reason: fmt.Sprintf(format, leaderless, voters, majority), retryAfter: minRetryDelay}
	}

	for _, r := range rivals {
		// The rival also suspects the leader, so it will try to call the election itself. It won't
		// if it is shutting down, but then it can only outrank us by having a longer log, in which
		// case it wouldn't vote for us anyway.
		if r.outranks(own) {
			return attemptResult{reason: nameOf(raft.ServerID(r.ID)) + " takes precedence as a candidate", retryAfter: electionWait}
		}
	}
	return attemptResult{}
}

// Campaign tells raft to call an election immediately. absent lists the voters that did not support
// the election. It returns false if the suspicion no longer holds, if raft stays busy for too long,
// or if it only cleaned up after a lost election.
//
// The transport rechecks the suspicion at the last moment, so a follower won't depose a leader that
// it heard from during the poll. A candidate still can, because EndCandidacy increments the term
// before the recheck. That costs an extra election but never loses a write.
//
// Campaign is exported for tests.
func (e *Elections) Campaign(s Suspicion, absent ...raft.ServerID) bool {
	e.callingElection.Store(true)
	defer e.callingElection.Store(false)

	lost := e.electionTerm.Load() == e.raft.CurrentTerm()
	// If raft is already a candidate, it would ignore us and wait for its election timeout.
	if e.cfg.Transport.EndCandidacy(raftBusyTimeout) {
		// Renew the suspicion, since raft has now forgotten the old leader and treats EndCandidacy
		// as contact with a leader.
		s = e.newSuspicion("", clock.Now(), s.cause)
		if lost { // poll again first, in case a rival won that election
			e.suspect(s)
			return false
		}
	}

	term := e.raft.CurrentTerm() + 1
	// raft may still be a candidate if it was too busy to handle EndCandidacy.
	justified := func() bool { return e.raft.State() != raft.Candidate && e.stillHolds(&s) }
	if !e.cfg.Transport.CallElection(raftBusyTimeout, justified, absent...) {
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

// mayStillWin reports whether this node is a candidate that can still win its election. Checking
// raft's state is not enough, because raft remains a candidate until its election timeout even
// after losing.
func (e *Elections) mayStillWin() bool {
	if e.callingElection.Load() { // raft is briefly a follower while EndCandidacy writes the term
		return true
	}
	if e.raft.State() != raft.Candidate || e.replica.Leader() != "" {
		return false
	}
	if e.cfg.IsWriting() { // persisting the term or our own vote
		return true
	}
	return e.cfg.Transport.MayWin(len(e.replica.Voters()), e.timeouts.Election)
}

// recordElection logs an election called by this node and updates the metrics.
func (e *Elections) recordElection(s Suspicion, agreed, voters int) {
	if s.isCrash {
		e.CrashElections.Add(1)
	}
	if errors.Is(s.cause, errHostUnreachable) {
		e.EarlyElections.Add(1)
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
