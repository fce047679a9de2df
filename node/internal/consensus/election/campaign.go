package election

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Waiting times of an election.
const (
	suspicionWait       = 20 * time.Millisecond  // for this node's own suspicion, when another voter asks
	lateVoterWait       = 2 * suspicionWait      // for the slowest voter, when a majority has answered
	betterCandidateWait = 50 * time.Millisecond  // for an election that another voter calls
	minRetryPause       = 10 * time.Millisecond  // before the voters are asked again
	maxRetryPause       = 100 * time.Millisecond // the longest such pause; it grows with the time without a leader
	callPatience        = 50 * time.Millisecond  // for raft to take a TimeoutNow
)

// SupportRequest asks a voter to support an election that the sender wants to call.
type SupportRequest struct {
	Rank Rank `json:"rank"` // of the sender
	// Promise asks the voter to leave the election to the sender.
	Promise bool `json:"promise,omitempty"`
}

// AskSupport is the question with which a voter sends a SupportRequest.
var AskSupport = peer.Question[SupportRequest, opinion]{Asks: "election", Answers: "opinion"}

// HandleSupport answers a SupportRequest. It returns an error if this node takes no part in such elections, or if the sender is not a voter.
func (e *Elections) HandleSupport(from membership.Self, q SupportRequest) (o opinion, err error) {
	if !e.CrashDetection {
		return o, fmt.Errorf("%s takes no part in the detection of crashes", e.Replica.NameOf(e.Self))
	}
	// A member of a new cluster gets its first log entries, which name the members, from the first leader.
	members := e.Members()
	empty := len(members) == 0 && e.Leader() == ""
	if voter, _ := members.Find(from.ID); !voter.Voter && !empty {
		return o, errors.New(from.Name + " is not a voter")
	}
	if err := e.CheckDisk(); err != nil { // raft could not write its vote
		return o, err
	}
	switch leader, votes := e.FollowedLeader(); {
	case votes && leader == "":
		e.suspect(e.suspicionOf("", clock.Now(), nil))
	case votes && string(leader) == from.ID:
		e.suspect(e.suspicionOf(leader, clock.Now(), errLeaderAsks))
	}
	o = opinion{Rank: e.rank(), Supports: empty || e.awaitSuspicion()}
	q.Rank.ID = from.ID
	if q.Promise && o.Supports && !o.Rank.before(q.Rank) && !e.isCandidate() {
		o.Promised = e.promiseTo(from.ID)
	}
	return o, nil
}

// rank returns this node's rank. It reads the end of the log from raft's statistics, which are text.
func (e *Elections) rank() Rank {
	stats := e.Raft.Stats()
	number := func(name string) uint64 {
		v, _ := strconv.ParseUint(stats[name], 10, 64) // raft formats these itself
		return v
	}
	r := Rank{ID: string(e.Self), Term: number("last_log_term"), Index: number("last_log_index"), Restarted: e.Raft.LastContact().IsZero()}
	if at := number("last_snapshot_index"); at > r.Index { // right after a snapshot was installed
		r.Term, r.Index = number("last_snapshot_term"), at
	}
	return r
}

// logFor returns a log that names the leader and the term of a suspicion.
func (e *Elections) logFor(s Suspicion) *zap.Logger {
	return e.Log.With(zap.String("leader", e.Replica.NameOf(raft.ServerID(s.Leader.Member))), zap.Uint64("term", s.Term))
}

// attempt is the result of one attempt to call an election: why none was called, and the pause before the next attempt.
type attempt struct {
	why   string
	pause time.Duration
}

// replaceLeaders calls elections while this voter has no living leader, until ctx ends.
func (e *Elections) replaceLeaders(ctx context.Context) {
	for reported := false; ctx.Err() == nil; {
		s, changed := e.current()
		if s == nil {
			reported = false
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		ended := make(chan attempt, 1)
		e.Tasks.Go(func() { ended <- e.tryElection(ctx, *s) })
		select {
		case a := <-ended:
			age := clock.Now().Sub(s.Since)
			if age > e.Heartbeat && a.why != "" && !reported {
				reported = true
				e.logFor(*s).Warn("no leader can be elected yet", zap.NamedError("cause", s.cause), zap.String("reason", a.why))
			}
			select {
			case <-changed:
			case <-time.After(max(a.pause, min(age/10, maxRetryPause))):
			case <-ctx.Done():
			}
		case <-time.After(max(maxRetryPause, e.Election/10)): // a voter that is silent does not hold up the next attempt
		}
	}
}

// tryElection asks the other voters whether they have a living leader, and calls an election if a majority has none.
func (e *Elections) tryElection(ctx context.Context, s Suspicion) attempt {
	if e.Closing() || e.CheckDisk() != nil { // this node could not lead
		return attempt{pause: maxRetryPause}
	}
	members := e.Members()
	voters := members.Voters()
	need := membership.Majority(voters)
	others := slices.DeleteFunc(members, func(m membership.Server) bool { return !m.Voter || m.ID == string(e.Self) })
	q := SupportRequest{Rank: e.rank()}
	ballots := e.poll(ctx, others, q, func(b []ballot, late bool) bool { return late && supporting(b) >= need })
	if a := mayCampaign(q.Rank, voters, ballots); a.why != "" {
		return a
	}
	if !e.campaigning.TryLock() { // an earlier attempt, which had to wait for a silent voter, is still running
		return attempt{pause: betterCandidateWait}
	}
	defer e.campaigning.Unlock()
	if e.isCandidate() {
		return attempt{pause: betterCandidateWait}
	}
	if !e.promiseTo(string(e.Self)) {
		return attempt{"this node has promised the election to another voter", betterCandidateWait}
	}
	supporters := slices.DeleteFunc(others, func(m membership.Server) bool {
		return !slices.ContainsFunc(ballots, func(b ballot) bool { return b.Supports && b.Rank.ID == m.ID })
	})
	q.Promise, q.Rank = true, e.rank()
	ballots = e.poll(ctx, supporters, q, func(b []ballot, _ bool) bool { return promised(b) >= need })
	if promised(ballots) >= need && e.Campaign(s) {
		if s.crashed {
			e.CrashElections.Add(1)
		}
		e.logElection(s, ballots, voters)
		return attempt{pause: betterCandidateWait}
	}
	e.promises.withdraw(string(e.Self))
	return attempt{"too few voters promised to leave the election to this node", minRetryPause}
}

// isCandidate reports whether this node may still win an election that it or its raft has called.
func (e *Elections) isCandidate() bool {
	return e.Raft.State() == raft.Candidate && e.Transport.MayWin(e.promises.madeTo(string(e.Self)), len(e.Voters()), e.Election)
}

// logElection logs the cause of an election, and how many voters agreed to it.
func (e *Elections) logElection(s Suspicion, ballots []ballot, voters int) {
	now := clock.Now()
	log := e.logFor(s).With(zap.NamedError("cause", s.cause))
	if !s.heard.IsZero() {
		log = log.With(zap.Duration("silence", now.Sub(s.heard)))
	}
	log.Info("election called", zap.Duration("late", e.TimerDelay()), zap.Duration("took", now.Sub(s.Since)),
		zap.Int("agreed", promised(ballots)), zap.Int("voters", voters))
}

// poll asks several voters at once. It returns their answers when all have answered, when enough returns true, or after an
// election timeout. poll passes late = true to enough once lateVoterWait is over.
func (e *Elections) poll(ctx context.Context, voters []membership.Server, q SupportRequest, enough func(b []ballot, late bool) bool) []ballot {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithTimeout(ctx, e.Election)
	defer cancel()
	answers := make(chan ballot, len(voters))
	for _, m := range voters {
		wg.Go(func() {
			b := ballot{voter: m.Name}
			if b.opinion, b.err = AskSupport.Ask(ctx, e.Port, m.ID, q); b.err == nil {
				b.Rank.ID = m.ID
			}
			answers <- b
		})
	}
	grace := time.After(lateVoterWait)
	var out []ballot
	for late := false; len(out) < len(voters) && !enough(out, late); {
		select {
		case b := <-answers:
			out = append(out, b)
		case <-grace:
			late = true
		case <-ctx.Done():
			return out
		}
	}
	return out
}

// Campaign makes raft hold an election, and returns false if the suspicion no longer holds or raft is busy for too long.
func (e *Elections) Campaign(s Suspicion) bool {
	if e.Transport.EndCandidacy(callPatience) {
		s.Since = clock.Now() // raft counts the end of its candidacy as contact with a leader
	}
	return e.Transport.CallElection(callPatience, func() bool { return e.stillHolds(s) })
}
