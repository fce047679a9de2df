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
// expires. Even when enough have agreed, it waits for stragglers until slowVoterWait has passed
// since the start, or for a quarter of the time taken so far, whichever ends later.
func (e *Elections) poll(ctx context.Context, since time.Time, voters []string, needed int, req SupportRequest) (granted []Rank) {
	start := clock.Now()
	e.polledAt.Store(&start)
	responses := make(chan *Rank, len(voters)) // nil means the voter declined or the request failed
	for _, id := range voters {
		e.requestSupport(ctx, requestKey{id, since}, req, responses)
	}

	waitForAll := needed > 0
	var slowVoterTimeout <-chan time.Time // nil until enough voters have agreed
	timeout := time.After(e.cfg.Port.Timeout)
	for pending := len(voters); pending > 0 && (waitForAll || len(granted) < needed); {
		select {
		case rank := <-responses:
			pending--
			if rank != nil {
				granted = append(granted, *rank)
			}
			if slowVoterTimeout == nil && len(granted) >= needed {
				took := time.Since(start)
				slowVoterTimeout = time.After(max(slowVoterWait-took, took/4))
			}
		case <-slowVoterTimeout:
			waitForAll = false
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
func (e *Elections) PolledAt() time.Time { return *e.polledAt.Load() }

// requestSupport arranges for a voter's next response to be sent on responses, which must have
// buffer space for it. Concurrent polls share their requests, so a slow voter receives only one per
// heartbeat timeout. A request can outlive its poll, in which case the response goes to a later
// poll for the same suspicion.
func (e *Elections) requestSupport(ctx context.Context, key requestKey, req SupportRequest, responses chan<- *Rank) {
	voter := key.voter
	if !e.requests.join(key, responses, e.timeouts.Heartbeat) {
		return
	}

	e.cfg.Tasks.Go(func() {
		sentAt := clock.Now()
		resp, err := SupportRPC.CallWithHook(ctx, e.cfg.Port, voter, req, func() {
			if req.Rank.IsLeader {
				e.polledAt.Store(new(clock.Now()))
				e.cfg.OnLeaderPoll()
			}
		})
		resp.Rank.ID = voter

		if err != nil {
			// Allow a grace period, because a voter whose disk is merely slow also fails polls for
			// part of its first write.
			e.cfg.Transport.SetCanVote(raft.ServerID(voter), false, e.cfg.Port.Timeout)
		} else {
			e.cfg.Transport.SetCanVote(raft.ServerID(voter), e.canVote(resp, sentAt), 0)
			e.recordCandidate(resp.Rank)
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			e.forgetCandidate(voter)
		}

		if err != nil || !resp.Supports {
			e.requests.deliver(key, nil)
			return
		}
		e.requests.deliver(key, &resp.Rank)
	})
}

// canVote uses a voter's poll response to judge whether our vote request can still succeed. If the
// poll was sent more than one heartbeat timeout after the vote request but still arrived first, a
// firewall has probably dropped the request's connection. The exception is a voter that is writing
// to disk, which may simply not have read the request yet.
func (e *Elections) canVote(resp supportResponse, sentAt time.Time) bool {
	return resp.Writing || !e.cfg.Transport.MissedVoteRequest(resp.VoteRequestTerm, sentAt.Add(-e.timeouts.Heartbeat))
}

// A requestKey identifies requests that can share a response. Responses can't be reused across
// suspicions, because a leader may have made contact in between.
type requestKey struct {
	voter string
	since time.Time // when the suspicion was raised
}

// A requestGroup lets concurrent polls share in-flight requests. The zero value is ready to use.
type requestGroup struct {
	mu      sync.Mutex
	pending map[requestKey]pendingRequest
}

type pendingRequest struct {
	sentAt  time.Time // when the most recent request was sent
	waiters []chan<- *Rank
}

// join registers waiter to receive the next response for key. It reports whether the caller must
// send a request, which is the case unless one younger than maxAge is already in flight.
func (g *requestGroup) join(key requestKey, waiter chan<- *Rank, maxAge time.Duration) (mustSend bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.pending == nil {
		g.pending = make(map[requestKey]pendingRequest)
	}

	req := g.pending[key]
	req.waiters = append(req.waiters, waiter)
	mustSend = time.Since(req.sentAt) >= maxAge
	if mustSend {
		req.sentAt = time.Now()
	}
	g.pending[key] = req
	return mustSend
}

// deliver sends a response to every poll that is waiting for it.
func (g *requestGroup) deliver(key requestKey, rank *Rank) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, waiter := range g.pending[key].waiters {
		waiter <- rank
	}
	delete(g.pending, key)
}
