package election

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// poll sends req to the voters concurrently and returns the ranks of those that support an
// election. since is the start time of the suspicion.
//
// It returns once every voter has responded, enough of them have agreed, or the port's timeout
// expires. Even when enough have agreed, it waits for stragglers until slowVoterWait has passed or
// the poll has taken 25% longer, whichever is later.
func (e *Elections) poll(ctx context.Context, since time.Time, voters []string, needed int, req SupportRequest) (granted []Rank) {
	began := clock.Now()
	e.askedAt.Store(&began)
	responses := make(chan *Rank, len(voters)) // nil means the voter declined or the request failed
	for _, id := range voters {
		e.ask(ctx, question{id, since}, req, responses)
	}

	waitsForAll := needed > 0
	var slowVoterTimeout <-chan time.Time // nil until enough voters have agreed
	timeout := time.After(e.cfg.Port.Timeout)
	for pending := len(voters); pending > 0 && (waitsForAll || len(granted) < needed); {
		select {
		case rank := <-responses:
			pending--
			if rank != nil {
				granted = append(granted, *rank)
			}
			if slowVoterTimeout == nil && len(granted) >= needed {
				took := time.Since(began)
				slowVoterTimeout = time.After(max(slowVoterWait-took, took/4))
			}
		case <-slowVoterTimeout:
			waitsForAll = false
		case <-timeout:
			return granted
		case <-ctx.Done():
			return granted
		}
	}
	return granted
}

// PolledAt returns when this node last polled the voters for an election, or the zero time if it
// never has. If a leader's request had to wait for a connection, this is when it was actually sent,
// since heartbeats may have overtaken it.
func (e *Elections) AskedAt() time.Time { return *e.askedAt.Load() }

// requestSupport arranges for a voter's next response to be sent on responses, which must have
// buffer space for it. Concurrent polls share their requests, so a slow voter receives only one per
// heartbeat timeout. A request can outlive its poll, in which case the response goes to a later
// poll for the same suspicion.
func (e *Elections) ask(ctx context.Context, q question, req SupportRequest, responses chan<- *Rank) {
	voter := q.voter
	if !e.questions.join(q, responses, e.timeouts.Heartbeat) {
		return
	}

	e.cfg.Tasks.Go(func() {
		sentAt := clock.Now()
		resp, err := SupportRPC.CallAfter(ctx, e.cfg.Port, voter, req, func() {
			if req.Rank.IsLeader {
				e.askedAt.Store(new(clock.Now()))
				e.cfg.OnAsk()
			}
		})
		resp.Rank.ID = voter

		if err != nil {
			// Allow a grace period, because a voter whose disk is merely slow also fails polls for
			// part of its first write.
			e.cfg.Transport.NoteAbility(raft.ServerID(voter), false, e.cfg.Port.Timeout)
		} else {
			e.cfg.Transport.NoteAbility(raft.ServerID(voter), e.canVote(resp, sentAt), 0)
			e.noteCandidate(resp.Rank)
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			e.forgetCandidate(voter)
		}

		if err != nil || !resp.Supports {
			e.questions.answer(q, nil)
			return
		}
		e.questions.answer(q, &resp.Rank)
	})
}

// canVote uses a voter's poll response to judge whether our vote request can still succeed. If the
// poll was sent a heartbeat timeout after the vote request and still arrived first, a firewall has
// probably dropped the request's connection. The exception is a voter that is writing to disk,
// which may simply not have read the request yet.
func (e *Elections) canVote(resp supportResponse, sentAt time.Time) bool {
	return resp.IsWriting || !e.cfg.Transport.HasMissedRequest(resp.AskedInTerm, sentAt.Add(-e.timeouts.Heartbeat))
}

// A requestKey identifies requests that can share a response. Responses can't be reused across
// suspicions, because the voter may have heard from a leader in between.
type question struct {
	voter string
	since time.Time // when the suspicion was raised
}

// A requestGroup lets concurrent polls share in-flight requests. The zero value is ready to use.
type questions struct {
	mu   sync.Mutex
	open map[question]openQuestion
}

type openQuestion struct {
	askedAt time.Time // when the most recent request was sent
	polls   []chan<- *Rank
}

// join registers waiter to receive the next response for key. It reports whether the caller must
// send a request, which is the case unless one younger than maxAge is already in flight.
func (qs *questions) join(q question, poll chan<- *Rank, maxAge time.Duration) (mustAsk bool) {
	qs.mu.Lock()
	defer qs.mu.Unlock()

	if qs.open == nil {
		qs.open = make(map[question]openQuestion)
	}

	open := qs.open[q]
	open.polls = append(open.polls, poll)
	mustAsk = time.Since(open.askedAt) >= maxAge
	if mustAsk {
		open.askedAt = time.Now()
	}
	qs.open[q] = open
	return mustAsk
}

// deliver sends a response to every poll that is waiting for it.
func (qs *questions) answer(q question, rank *Rank) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for _, poll := range qs.open[q].polls {
		poll <- rank
	}
	delete(qs.open, q)
}
