package httpapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/access"
	"github.com/dengine/dengine/internal/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

// rightsPause is how often a waiting read checks that its token still has the right.
const rightsPause = 2 * time.Second

var errTooManyWaits = &protocol.Problem{
	Status: http.StatusServiceUnavailable, Code: protocol.CodeOverloaded,
	Message: "too many reads of this client wait at this node: wait for a prefix instead of many keys, or raise max-connections",
}

// look reads the present state of this node for a waiting read. If the client would learn nothing
// from the response, isKnown is true, and seen is what must change.
type look func(engine.Reader) (p response, seen kv.Check, isKnown bool)

// waitingRead is what a read with the parameter wait keeps while its request is suspended.
type waitingRead struct {
	options       engine.ReadOptions
	authorization []byte
	began, end    time.Time

	state       engine.Reader
	roleChanged <-chan struct{} // closed if the node's role or leader has changed since state was confirmed
	isLast      bool            // state was confirmed after end
	err         error           // why the read has failed
}

// comesAgain is the response to a request that is suspended. No client gets it.
var comesAgain = sendAlone

// serveWait answers a read with the parameter wait, as soon as its result is new to the client.
// Until then, it suspends the request, and is called again whenever the result may have changed.
func (a *api) serveWait(x *httpserver.Exchange, r *request, o engine.ReadOptions, at look) response {
	wait, err := r.waitTime(o)
	switch {
	case err != nil:
		return a.refuse(err)
	case x.IsInFrame():
		return sendAlone
	case x.Head.HasBody():
		return a.refuse(protocol.BadRequest("a read with the parameter wait takes no body"))
	}
	w := &stateOf(x).wait
	if !x.IsResumed() {
		o.Level = engine.Linearizable
		now := time.Now()
		*w = waitingRead{options: o, authorization: bytes.Clone(r.fields[fieldAuthorization]), began: now, end: now.Add(wait)}
		return a.suspend(x, func(ctx context.Context) { a.confirm(ctx, w) })
	}
	if w.err != nil {
		return a.fail(w.err, false)
	}
	p, seen, isKnown := at(w.state)
	if !isKnown || w.isLast {
		return p
	}
	return a.suspend(x, func(ctx context.Context) {
		w.err = a.awaitChange(ctx, w, seen)
		if errors.Is(w.err, engine.ErrInterrupted) {
			a.confirm(ctx, w)
		}
	})
}

// suspend suspends a request until wait returns, unless too many requests of its client wait.
func (a *api) suspend(x *httpserver.Exchange, wait func(context.Context)) response {
	client := x.Client()
	if !a.waits.Take(client, 1, int64(a.limits.Conns-a.limits.Conns/8)) {
		return a.refuse(errTooManyWaits)
	}
	x.Suspend(func(ctx context.Context) {
		defer a.waits.Give(client, 1)
		wait(ctx)
	})
	return comesAgain
}

// confirm waits until the leader has confirmed the node's state. A read does this at its beginning,
// at its end, and whenever the node's role or leader changes. So a node that is cut off fails,
// instead of staying silent.
func (a *api) confirm(ctx context.Context, w *waitingRead) {
	w.isLast = !time.Now().Before(w.end)
	w.roleChanged = a.node.Changed(a.node.Report().Epoch)
	w.state, w.err = a.node.Reader(ctx, w.options)
}

// awaitChange returns nil when the range has changed, or the token has lost its right. It returns
// engine.ErrInterrupted if the state must be confirmed.
func (a *api) awaitChange(ctx context.Context, w *waitingRead, seen kv.Check) error {
	for {
		left := time.Until(w.end)
		if left <= 0 {
			return engine.ErrInterrupted
		}
		if a.security.Tokens != nil {
			left = min(left, rightsPause)
		}
		slice, cancel := context.WithTimeout(ctx, left)
		err := a.node.AwaitChange(slice, []kv.Check{seen}, w.roleChanged)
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
func (r *request) waitTime(o engine.ReadOptions) (time.Duration, error) {
	text := r.query.value(protocol.ArgWait)
	wait, ok := protocol.ParseWait(string(text))
	switch {
	case !ok:
		return 0, fmt.Errorf("%s: %w: %q: want a duration from 1ms to %v", protocol.ArgWait, engine.ErrBadInput, text, protocol.MaxWait)
	case o.Level == engine.Eventual:
		return 0, fmt.Errorf("%s: %w: a node that lags would answer with an older value: leave out consistency=eventual", protocol.ArgWait, engine.ErrBadInput)
	case r.fields[fieldWaited] == nil:
		return wait, nil
	}
	waited, err := parseNumber(protocol.HeaderWaited, r.fields[fieldWaited], 0)
	return wait - time.Duration(min(waited, uint64(wait.Milliseconds()+1)))*time.Millisecond, err
}

// sharedLists lets the reads that wait for the same list share one response.
type sharedLists struct {
	mu sync.Mutex
	of map[listQuery]*sharedList
}

type listQuery struct {
	prefix, start string
	limit         int
}

type sharedList struct {
	readers int // sharedLists.mu protects it

	mu       sync.Mutex
	response response
	madeAt   time.Time
}

// join returns the list for a query. The caller must call leave when its read ends.
func (s *sharedLists) join(r engine.Range) (l *sharedList, leave func()) {
	q := listQuery{string(r.Prefix), string(r.Start), r.Limit}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.of[q] == nil {
		s.of[q] = new(sharedList)
	}
	l = s.of[q]
	l.readers++
	return l, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		l.readers--
		if l.readers == 0 {
			delete(s.of, q)
		}
	}
}

// get returns a response with an ETag, or a newer one. It calls build unless another read has made
// one after the time since: an older one could have outdated TTLs.
func (l *sharedList) get(tag string, since time.Time, build func() response) response {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.response.listTag != tag || !l.madeAt.After(since) {
		l.madeAt = time.Now()
		l.response = build()
	}
	return l.response
}
