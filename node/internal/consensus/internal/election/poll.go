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

// poll sends a request to several voters concurrently, and returns the ranks of those that grant it. It
// returns when all have responded, when the needed number has granted the request, or after the
// port's timeout. It gives all voters slowVoterWait to respond, or a quarter more than the needed ones
// took. since is the suspicion's Since.
func (e *Elections) poll(ctx context.Context, since time.Time, voters []string, needed int, req SupportRequest) (granted []Rank) {
	began := clock.Now()
	e.askedAt.Store(&began)
	responses := make(chan *Rank, len(voters)) // nil stands for a refusal or an error
	for _, id := range voters {
		e.ask(ctx, question{id, since}, req, responses)
	}
	waitsForAll := needed > 0
	var slowVoterTimeout <-chan time.Time // nil until the needed number has granted the request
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

// AskedAt returns when this node last asked the voters for an election, or the zero time. If a leader's
// request has waited for a connection, the time of sending counts, because heartbeats may have overtaken it.
func (e *Elections) AskedAt() time.Time { return *e.askedAt.Load() }

// ask sends a voter's next response to a channel that has room for it. The polls that wait for a
// voter share their requests, so a slow voter gets one in each heartbeat timeout. A request outlasts
// its poll, and a late response counts for a later one of the same suspicion.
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
		if err != nil { // a disk that is only slow also fails the polls, for a part of its first write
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

// canVote reports whether a voter that has responded to a poll may have this node's request for a vote.
// If the poll has overtaken that request by a heartbeat timeout, a firewall has probably forgotten the
// request's connection. But a voter that writes to its disk may not have read the request yet.
func (e *Elections) canVote(resp supportResponse, sentAt time.Time) bool {
	return resp.IsWriting || !e.cfg.Transport.HasMissedRequest(resp.AskedInTerm, sentAt.Add(-e.timeouts.Heartbeat))
}

// question identifies the requests that can share a response. Support for an earlier suspicion proves
// nothing, because a leader may have been heard since.
type question struct {
	voter string
	since time.Time // of the suspicion
}

// questions has the polls that wait for a response. The zero value is ready for use.
type questions struct {
	mu   sync.Mutex
	open map[question]openQuestion
}

type openQuestion struct {
	askedAt time.Time // of the last request
	polls   []chan<- *Rank
}

// join adds a poll to those that wait for a response. It reports whether the caller must send a
// request, because there is none that is newer than maxAge.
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

// answer passes a response to all polls that wait for it.
func (qs *questions) answer(q question, rank *Rank) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for _, poll := range qs.open[q].polls {
		poll <- rank
	}
	delete(qs.open, q)
}
