package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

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

// serveWait answers a read with the parameter wait, as soon as its result is new to the client.
// checkRight returns an error if a token may not make the read.
func (a *api) serveWait(x *httpserver.Exchange, r *request, o engine.ReadOptions, checkRight func() error, at look) response {
	wait, err := r.waitTime(o)
	switch {
	case err != nil:
		return a.refuse(err)
	case x.IsInFrame():
		return sendAlone
	}
	client := x.Client()
	if !a.waits.Take(client, 1, int64(a.limits.Conns-a.limits.Conns/8)) {
		return a.refuse(errTooManyWaits)
	}
	defer a.waits.Give(client, 1)
	ctx, cancel := x.Conn().WhileOpen(context.Background())
	defer cancel()
	o.Level = engine.Linearizable
	end := time.Now().Add(wait)
	for {
		// The state is confirmed at the beginning, at the end, and whenever the node's role or leader
		// changes. So a node that is cut off fails, instead of staying silent.
		roleChanged := a.node.Changed(a.node.Report().Epoch)
		isLast := !time.Now().Before(end)
		state, err := a.node.Reader(ctx, o)
		for err == nil {
			if err := a.recheckToken(r, checkRight); err != nil {
				return a.refuse(err)
			}
			p, seen, isKnown := at(state)
			if !isKnown || isLast {
				return p
			}
			err = a.awaitChange(ctx, seen, end, roleChanged)
		}
		if !errors.Is(err, engine.ErrInterrupted) {
			return a.fail(err, false)
		}
	}
}

// awaitChange returns nil when it is time for another look, and engine.ErrInterrupted when the state
// must be confirmed first.
func (a *api) awaitChange(ctx context.Context, seen kv.Check, end time.Time, roleChanged <-chan struct{}) error {
	left := time.Until(end)
	if left <= 0 {
		return engine.ErrInterrupted
	}
	if a.security.Tokens != nil {
		left = min(left, rightsPause)
	}
	slice, cancel := context.WithTimeout(ctx, left)
	defer cancel()
	err := a.node.AwaitChange(slice, []kv.Check{seen}, roleChanged)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	return err
}

// recheckToken finds the request's token again, because the tokens file may have changed.
func (a *api) recheckToken(r *request, checkRight func() error) (err error) {
	r.token, err = a.security.Tokens.Find(r.fields[fieldAuthorization])
	if err != nil {
		return err
	}
	return checkRight()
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
