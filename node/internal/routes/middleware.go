package routes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/httpapi"
	"go.uber.org/zap"
)

// Request context keys.
type (
	userKey  struct{}
	chainKey struct{}
)

// WithUser returns a copy of ctx that carries the name of the user authenticated by the
// application's middleware.
func WithUser(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, userKey{}, name)
}

// User returns the name set by WithUser, or "" if there is none.
func User(ctx context.Context) string {
	name, _ := ctx.Value(userKey{}).(string)
	return name
}

var (
	errMiddlewareFailed = protocol.NewProblem(http.StatusInternalServerError, "handler_failed",
		"this route's middleware panicked, called the next handler twice or wrote too much; "+
			"see the node's log for details")
	errMiddlewareAborted = protocol.NewProblem(http.StatusServiceUnavailable, "timeout",
		"this route's middleware aborted the request; nothing was written")
	errResponseDropped = fmt.Errorf("%w: this route's middleware did not pass on the handler's response",
		consensus.ErrOutcomeUnknown)
)

// A chain tracks a call as it passes through the route's middleware. Middleware can invoke the next
// handler from any goroutine and at any time, even after the node has responded.
type chain struct {
	call *call
	ctx  context.Context // passed to the middleware; cancelled when it returns or the call is cancelled

	nextCalls atomic.Int64
	// claimed settles the race between serveNext, which sets it to start the transaction, and
	// serveMiddleware, which sets it to prevent the transaction from starting.
	claimed   atomic.Bool
	done      chan struct{} // closed once the transaction has finished and result is set
	result    httpapi.Response
	delivered atomic.Bool // serveNext has written the result to the middleware
}

// serveMiddleware runs the request through the middleware and returns the response for the client.
// By the time it returns, the transaction has either finished or can no longer start.
func (c *call) serveMiddleware() httpapi.Response {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	ch := &chain{call: c, ctx: ctx, done: make(chan struct{})}
	w := newRecorder(c.req, maxResponseBytes)
	err := c.run(c.route.middleware, w, copyRequest(context.WithValue(ctx, chainKey{}, ch), c.req, c.body))

	delivered := err == nil && ch.delivered.Load()
	started := ch.claimed.Swap(true)
	if started {
		cancel()
		<-ch.done
	}

	var encoded []byte
	if err == nil {
		encoded, err = w.encodeChecked()
		if err != nil {
			c.logMisuse("its response exceeded 64 MiB or did not match its Content-Length")
			err = errPanic
		}
	}

	api := c.api
	result := ch.result
	// Without a result, we know that nothing was written, so the middleware's own response can be
	// used.
	hasResult := started && result.Problem != errMiddlewareAborted
	switch {
	case err == errPanic || ch.nextCalls.Load() > 1:
		resp := api.Reject(errMiddlewareFailed)
		if started {
			resp.Outcome = protocol.OutcomeUnknown
			resp.Sequence = c.id.Sequence // otherwise the balancer would keep retrying until it times out
		}
		return resp
	case hasResult && result.Stored == "":
		return result // send node errors unmodified so that balancers can parse them
	case hasResult && !delivered && !c.isRead:
		return api.Fail(errResponseDropped, true) // the balancer will retry and receive the stored response
	case !hasResult && c.app.node.Group.IsStopping():
		return api.Fail(errShuttingDown, true) // the shutdown may be the only reason the middleware failed
	case err != nil:
		return api.Fail(err, !c.isRead)
	case !hasResult:
		result = httpapi.Response{Index: c.app.node.AppliedIndex()}
	}

	result.Status = w.status
	result.Stored = httpapi.StoredResponse(encoded)
	// Balancers reject a successful response unless it echoes the sequence number. Errors echo it
	// only if they came from the state machine, because otherwise an earlier attempt may have been
	// executed and the balancer has to report that to the client.
	if result.Status < http.StatusBadRequest {
		result.Sequence = c.id.Sequence
	}
	return result
}

// logMisuse logs a bug in the application's middleware.
func (c *call) logMisuse(cause string) {
	c.app.node.Log().Error("route middleware failed", zap.String("route", c.route.pattern), zap.String("cause", cause))
}

// serveNext is the innermost handler in the middleware chain. It runs the transaction and writes
// the result to w. It always sets a status, since middleware would treat a missing one as success.
func serveNext(w http.ResponseWriter, req *http.Request) {
	ch, ok := req.Context().Value(chainKey{}).(*chain)
	if !ok {
		panic("node: middleware replaced the request's context; derive the new one from r.Context()")
	}
	if ch.nextCalls.Add(1) > 1 {
		ch.call.logMisuse("it called the next handler twice")
		writeResponse(w, ch.call.api.Reject(errMiddlewareFailed))
		return
	}

	body, err := readMiddlewareBody(req)
	if err != nil {
		writeResponse(w, ch.call.api.Reject(err))
		return
	}
	if ch.claimed.Swap(true) {
		writeResponse(w, ch.call.api.Reject(errMiddlewareAborted))
		return
	}

	ch.transact(req, body)
	writeResponse(w, ch.result)
	ch.delivered.Store(true)
}

// transact runs the transaction and stores its response in ch.result.
func (ch *chain) transact(req *http.Request, body []byte) {
	defer close(ch.done)
	c := ch.call
	ctx, cancel := context.WithCancel(req.Context())
	defer cancel()
	stop := context.AfterFunc(ch.ctx, cancel) // in case the middleware used context.WithoutCancel
	defer stop()

	ch.result = c.transact(ctx, req, body)
	notApplied := ch.result.Stored == "" && ch.result.Outcome != protocol.OutcomeUnknown
	if notApplied && ctx.Err() != nil && c.ctx.Err() == nil {
		ch.result = c.api.Reject(errMiddlewareAborted)
	}
}

// readMiddlewareBody reads the entire request body, which middleware may have wrapped to limit or
// decode it. Reading it up front ensures that a handler never sees, and commits, a truncated body.
func readMiddlewareBody(req *http.Request) ([]byte, error) {
	if req.Body == nil {
		return nil, nil
	}

	body, err := io.ReadAll(http.MaxBytesReader(nil, req.Body, protocol.MaxRouteRequest))
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, httpserver.BodyTooLarge(int(tooLarge.Limit))
	}
	if err != nil {
		return nil, fmt.Errorf("read the body: %w", err)
	}
	return body, nil
}

// writeResponse writes a transaction's result to the middleware's ResponseWriter. The handler's
// headers override the middleware's, except for Set-Cookie and Vary, which are merged.
func writeResponse(w http.ResponseWriter, resp httpapi.Response) {
	header := w.Header()
	body := string(resp.Body)
	switch {
	case resp.Stored != "":
		handlerHeader := make(http.Header)
		body = resp.Stored.Split(func(name, value string) { handlerHeader[name] = append(handlerHeader[name], value) })
		for name, values := range handlerHeader {
			if name == "Set-Cookie" || name == "Vary" {
				values = append(header[name], values...)
			}
			header[name] = values
		}
	case resp.Problem != nil:
		body = string(resp.Problem.Body())
		fallthrough
	default:
		header.Set("Content-Type", "application/json")
	}

	w.WriteHeader(resp.Status)
	if body != "" {
		_, _ = io.WriteString(w, body) // the recorder keeps track of oversized responses
	}
}
