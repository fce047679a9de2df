package httpapi

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

// rightsCheckInterval is how often a long poll checks that its token still has the permission.
const rightsCheckInterval = 2 * time.Second

var errTooManyWaits = protocol.NewProblem(http.StatusServiceUnavailable, protocol.CodeOverloaded,
	"this client has too many long polls open on this node; "+
		"wait for a prefix instead of many keys, or raise max-connections, which by default grows with the node's memory")

// readFunc reads the present state of this node. If the client would learn nothing from the response,
// isUnchanged is true, and seen is what must change before a long poll is answered.
type readFunc func(engine.Reader) (resp Response, seen kv.Check, isUnchanged bool)

// waitingRead is what a read with the wait parameter keeps while its request is suspended.
type waitingRead struct {
	options         engine.ReadOptions
	authorization   []byte
	began, deadline time.Time

	state       engine.Reader
	roleChanged <-chan struct{} // closed if the node's role or leader has changed since state was confirmed
	isLast      bool            // state was confirmed after the deadline
	err         error           // why the read has failed
}

// suspended is the response to a request that is suspended. No client gets it.
var suspended = sendAlone

// serveWait answers a read with the wait parameter, as soon as its result is new to the client.
// Until then, it suspends the request, and is called again whenever the result may have changed.
func (a *API) serveWait(x *httpserver.Exchange, r *request, opts engine.ReadOptions, read readFunc) Response {
	wait, err := r.waitTime(opts)
	switch {
	case err != nil:
		return a.Refuse(err)
	case x.IsInFrame():
		return sendAlone
	case x.Head.HasBody():
		return a.Refuse(protocol.BadRequest("a read with the wait parameter must not have a body"))
	}
	w := &stateOf(x).wait
	if !x.IsResumed() {
		opts.Level = engine.Linearizable
		now := time.Now()
		*w = waitingRead{
			options:       opts,
			authorization: bytes.Clone(r.fields[fieldAuthorization]),
			began:         now,
			deadline:      now.Add(wait),
		}
		return a.suspend(x, func(ctx context.Context) { a.awaitReadIndex(ctx, w) })
	}
	if w.err != nil {
		return a.Fail(w.err, false)
	}
	resp, seen, isUnchanged := read(w.state)
	if !isUnchanged || w.isLast {
		return resp
	}
	return a.suspend(x, func(ctx context.Context) {
		w.err = a.awaitChange(ctx, w, seen)
		if errors.Is(w.err, consensus.ErrInterrupted) {
			a.awaitReadIndex(ctx, w)
		}
	})
}

// suspend suspends a request until wait returns, unless too many requests of its client wait.
func (a *API) suspend(x *httpserver.Exchange, wait func(context.Context)) Response {
	client := x.Client()
	limit := a.limits.Conns - a.limits.Conns/8 // leaves connections for other requests
	if !a.waits.TryAcquire(client, 1, int64(limit)) {
		return a.Refuse(errTooManyWaits)
	}
	x.Suspend(func(ctx context.Context) {
		defer a.waits.Release(client, 1)
		wait(ctx)
	})
	return suspended
}

// awaitReadIndex waits until the leader has confirmed the node's state. A read does this at its
// beginning, at its end, and whenever the node's role or leader changes. So a node that is cut off
// fails, instead of staying silent.
func (a *API) awaitReadIndex(ctx context.Context, w *waitingRead) {
	w.isLast = !time.Now().Before(w.deadline)
	// The channel comes first, so that a change of leaders during the confirmation is not missed.
	w.roleChanged = a.node.Group.Changed(a.node.Group.Report().Epoch)
	w.state, w.err = a.node.Reader(ctx, w.options)
}

// awaitChange returns nil when the range has changed, or the token has lost its permission. It returns
// consensus.ErrInterrupted if the state must be confirmed.
func (a *API) awaitChange(ctx context.Context, w *waitingRead, seen kv.Check) error {
	for {
		remaining := time.Until(w.deadline)
		if remaining <= 0 {
			return consensus.ErrInterrupted
		}
		if a.security.Tokens != nil {
			remaining = min(remaining, rightsCheckInterval)
		}
		waitCtx, cancel := context.WithTimeout(ctx, remaining)
		err := a.node.AwaitChange(waitCtx, []kv.Check{seen}, w.roleChanged)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		token, err := a.security.Tokens.Find(w.authorization)
		if err != nil || token.Check(access.Read, []byte(seen.Range.Key)) != nil {
			return nil // the request is refused when it is read again
		}
	}
}

// waitTime returns how long a read may still wait.
func (r *request) waitTime(opts engine.ReadOptions) (time.Duration, error) {
	text := r.query.value(protocol.ArgWait)
	wait, ok := protocol.ParseWait(string(text))
	switch {
	case !ok:
		return 0, badInput(protocol.ArgWait, "%q: want a duration from 1ms to %v", text, protocol.MaxWait)
	case opts.Level == engine.Eventual:
		return 0, badInput(protocol.ArgWait,
			"cannot be combined with consistency=eventual, because a lagging node could return an older value")
	case r.fields[fieldWaited] == nil:
		return wait, nil
	}
	waited, err := parseNumber(protocol.HeaderWaited, r.fields[fieldWaited], 0)
	waited = min(waited, uint64(wait.Milliseconds()+1)) // avoids an overflow
	return wait - time.Duration(waited)*time.Millisecond, err
}

// sharedLists lets the reads that wait for the same list share one response.
type sharedLists struct {
	mu      sync.Mutex
	byQuery map[listQuery]*sharedList
}

type listQuery struct {
	prefix, start string
	limit         int
}

type sharedList struct {
	readers int // sharedLists.mu protects it

	mu       sync.Mutex
	Response Response
	builtAt  time.Time
}

// join returns the list for a query. The caller must call leave when its read completes.
func (s *sharedLists) join(r engine.Range) (l *sharedList, leave func()) {
	q := listQuery{string(r.Prefix), string(r.Start), r.Limit}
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

// get returns a response with an ETag, or a newer one. It calls build unless another read has made
// one after the time since: an older one could have outdated TTLs.
func (l *sharedList) get(tag string, since time.Time, build func() Response) Response {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.Response.listETag != tag || !l.builtAt.After(since) {
		l.builtAt = time.Now()
		l.Response = build()
	}
	return l.Response
}
