package httpapi

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

// argQueue makes a long poll for a key wait in line until the key is absent. Its value is how long
// the client needs to create the key.
const argQueue = "queue"

// deadlineStep is the most that a long poll ends early; see pollDeadline.
const deadlineStep = 50 * time.Millisecond

var errTooManyWatchers = protocol.NewProblem(http.StatusServiceUnavailable, protocol.CodeOverloaded,
	"this client has too many watches and long polls open on this node; "+
		"wait for a prefix instead of many keys, or raise max-connections, which by default grows with the node's memory")

// A readFunc builds a response from the node's current state. If the client is already up to date,
// unchanged is true and seen describes the range that a long poll should watch.
type readFunc func(engine.Reader) (resp Response, seen kv.Check, unchanged bool)

// A longPoll holds the state of a long poll while its request is suspended.
type longPoll struct {
	options         engine.ReadOptions
	token           *access.Token
	start, deadline time.Time
	mustHurry       bool // the poll is for a lock, so its confirmations must not wait for others

	confirmation      // its err is also set if the poll fails in another way
	expired      bool // state was confirmed after the deadline
	isNext       bool // the poll has reached the front of its queue

	unchangedUntil uint64 // a log index at which the watched range had not yet changed
}

// suspended is a placeholder returned for suspended requests. It is never sent to a client.
var suspended = declinedResponse

// serveLongPoll handles a read with the wait parameter. It responds as soon as there is something
// new to report. If it has to suspend the request in the meantime, it is called again afterwards.
//
// If waiter is not nil, the first change makes the poll join a queue instead of responding. A client
// that stands by for a long-held lock therefore costs no more than any other long poll.
func (a *API) serveLongPoll(
	x *httpserver.Exchange, r *request, opts engine.ReadOptions, waiter *engine.Waiter, read readFunc,
) Response {
	wait, err := r.remainingWait(opts)
	switch {
	case err != nil:
		return a.Reject(err)
	case x.IsMuxed():
		return declinedResponse
	case x.Head.HasBody():
		return a.Reject(protocol.BadRequest("a read with the wait parameter must not have a body"))
	}

	poll := &getConnState(x).poll
	if !x.IsResumed() {
		opts.Level = engine.Linearizable
		now := time.Now()
		*poll = longPoll{
			options:   opts,
			token:     r.token,
			start:     now,
			deadline:  pollDeadline(now, wait),
			mustHurry: waiter != nil,
		}
		if resp, ok := a.pause(x, r, func(ctx context.Context) { a.awaitReadIndex(ctx, poll) }); !ok {
			return resp
		}
	}

	for poll.err == nil {
		resp, seen, unchanged := read(poll.state)
		ready := !unchanged && (waiter == nil || poll.isNext)
		if ready || poll.expired {
			return resp
		}

		queued := waiter
		if unchanged {
			queued = nil // it joins the queue after the first change
		}
		resp, ok := a.pause(x, r, func(ctx context.Context) {
			poll.err = a.awaitNews(ctx, poll, seen, queued)
			if errors.Is(poll.err, consensus.ErrInterrupted) {
				a.awaitReadIndex(ctx, poll)
			}
		})
		if !ok {
			return resp
		}
	}
	return a.Fail(poll.err, false)
}

// pollDeadline returns when a poll that has seen no change ends. Polls of more than a second end at a
// multiple of deadlineStep, so that those of idle watchers share their wakeups and confirmations.
// Rounding up instead could exceed the timeouts that clients and proxies derive from the wait.
func pollDeadline(start time.Time, wait time.Duration) time.Time {
	deadline := start.Add(wait)
	if wait <= time.Second {
		return deadline
	}
	return deadline.Add(-time.Duration(deadline.UnixNano()) % deadlineStep) // Truncate drops the monotonic clock
}

// pause calls wait and reports whether the handler can carry on. If not, it must return resp, because
// the request has been suspended or the client has too many long polls open.
func (a *API) pause(x *httpserver.Exchange, r *request, wait func(context.Context)) (resp Response, ok bool) {
	client := x.Client()
	if !a.admitWatcher(client) {
		return a.Reject(errTooManyWatchers), false
	}
	waitAndRelease := func(ctx context.Context) {
		defer a.longPolls.Release(client, 1)
		wait(ctx)
	}

	switch {
	case !x.Block(waitAndRelease):
		x.Suspend(waitAndRelease)
	case a.security.Tokens.Stale(r.token):
		x.Suspend(func(context.Context) {}) // resuming authorizes the request again
	default:
		return Response{}, true
	}
	return suspended, false
}

// admitWatcher reports whether client may open another long poll or watch. If so, the caller must release
// it from a.longPolls.
func (a *API) admitWatcher(client netip.Addr) bool {
	limit := a.limits.Conns - a.limits.Conns/8 // reserve some connections for other requests
	return a.longPolls.TryAcquire(client, 1, int64(limit))
}

// awaitNews blocks until the watched range changes or, if waiter is not nil, until the key is absent
// and the poll is next in its queue. It returns consensus.ErrInterrupted if the state needs to be
// confirmed again, or if the token has lost access, in which case the request fails when it resumes.
func (a *API) awaitNews(ctx context.Context, poll *longPoll, seen kv.Check, waiter *engine.Waiter) error {
	remaining := time.Until(poll.deadline)
	if remaining <= 0 {
		return consensus.ErrInterrupted
	}

	ctx, interrupt := context.WithCancelCause(ctx)
	defer interrupt(nil)
	end := func() { interrupt(consensus.ErrInterrupted) }
	defer time.AfterFunc(remaining, end).Stop()

	key := []byte(seen.Range.Key)
	allows := func(token *access.Token) bool {
		return token.Allows(access.Read, key) && (waiter == nil || token.Allows(access.Write, key))
	}
	release := a.security.Tokens.Guard(poll.token, allows, end)
	defer release()

	if waiter == nil {
		index, err := a.node.AwaitChange(ctx, []kv.Check{seen}, poll.roleChanged)
		poll.unchangedUntil = max(poll.unchangedUntil, index)
		return err
	}
	err := a.node.AwaitVacancy(ctx, *waiter, poll.roleChanged)
	poll.isNext = err == nil
	return err
}

// waiter returns the request's place in the queue for its key, or nil if it did not ask for one.
func (r *request) waiter() (*engine.Waiter, error) {
	text := r.query.value(argQueue)
	if text == nil {
		return nil, nil
	}

	claim, err := time.ParseDuration(string(text))
	if err != nil || claim < 0 {
		return nil, badInput(argQueue, "%.100q: want the time that you need to create the key, such as 20ms", text)
	}
	tags, err := parseTags(string(r.fields[fieldIfNoneMatch]))
	if err != nil || len(tags) != 1 || tags[0] == 0 {
		return nil, badInput(argQueue, "requires If-None-Match with the first ETag that you saw on the key")
	}

	// A waiter delays those behind it, so read permission is not enough.
	return &engine.Waiter{Key: string(r.key), Ticket: tags[0], Claim: claim}, r.token.Check(access.Write, r.key)
}

// remainingWait returns the requested wait time, minus the time that the request has already spent
// waiting.
func (r *request) remainingWait(opts engine.ReadOptions) (time.Duration, error) {
	text := r.query.value(protocol.ArgWait)
	wait, ok := protocol.ParseWait(string(text))
	switch {
	case !ok:
		return 0, badInput(protocol.ArgWait, "%.100q: want a duration from 1ms to %v", text, protocol.MaxWait)
	case opts.Level == engine.Eventual:
		return 0, badInput(protocol.ArgWait,
			"cannot be combined with consistency=eventual, because a lagging node could return an older value")
	case r.fields[fieldWaited] == nil:
		return wait, nil
	}

	waited, err := parseNumber(protocol.HeaderWaited, r.fields[fieldWaited], 0)
	waited = min(waited, uint64(wait.Milliseconds()+1)) // avoid overflow below
	return wait - time.Duration(waited)*time.Millisecond, err
}

// sharedLists lets long polls with identical list queries share a single response.
type sharedLists struct {
	mu      sync.Mutex
	byQuery map[listQuery]*sharedList
}

type listQuery struct {
	prefix, start, end string
	limit              int
	reverse, keysOnly  bool
	isBinary           bool
}

type sharedList struct {
	readers int // guarded by sharedLists.mu

	mu      sync.Mutex
	resp    Response
	builtAt time.Time
}

// acquire returns the shared list for r, creating it if necessary. The caller must call release
// when the read completes.
func (s *sharedLists) acquire(r engine.Range, isBinary bool) (l *sharedList, release func()) {
	q := listQuery{string(r.Prefix), string(r.Start), string(r.End), r.Limit, r.Reverse, r.KeysOnly, isBinary}
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.byQuery[q] == nil {
		s.byQuery[q] = new(sharedList)
	}
	l = s.byQuery[q]
	l.readers++

	return l, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		l.readers--
		if l.readers == 0 {
			delete(s.byQuery, q)
		}
	}
}

// get returns a response that is at least as recent as tag. The cached response is reused only if
// it was built after since, because an older one could contain stale TTLs. Otherwise get calls
// build.
func (l *sharedList) get(tag string, since time.Time, build func() Response) Response {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.resp.listETag != tag || !l.builtAt.After(since) {
		l.builtAt = time.Now()
		l.resp = build()
	}
	return l.resp
}
