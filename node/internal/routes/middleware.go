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

// These are the keys of values in the context of a request.
type (
	userKey  struct{}
	chainKey struct{}
)

// WithUser returns a context with the name of the user that the program's middleware has recognised.
func WithUser(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, userKey{}, name)
}

// User returns the name that was passed to WithUser, or "".
func User(ctx context.Context) string {
	name, _ := ctx.Value(userKey{}).(string)
	return name
}

var (
	errMiddlewareFailed = protocol.NewProblem(http.StatusInternalServerError, "handler_failed",
		"this route's middleware panicked, called the next handler twice or wrote too much; "+
			"see the node's log for details")
	errMiddlewareDeadline = protocol.NewProblem(http.StatusServiceUnavailable, "timeout",
		"this route's middleware aborted the request; nothing was written")
	errResponseDropped = fmt.Errorf("%w: this route's middleware did not pass on the handler's response",
		consensus.ErrUnknown)
)

// chain tracks one call's path through the middleware of its route. Middleware may call its next
// handler in any goroutine and at any time, also after the node has responded.
type chain struct {
	call *call
	ctx  context.Context // the middleware's context; cancelled with the call's, or when the middleware returns

	nextCalls atomic.Int64
	// isTaken is set by serveNext to begin the transaction, or by serveMiddleware to rule it out.
	isTaken     atomic.Bool
	ended       chan struct{} // closed when the transaction has ended, and result is set
	result      httpapi.Response
	hasPassedOn atomic.Bool // serveNext has written the result to the middleware
}

// serveMiddleware passes the request through the middleware, and returns the response for the client.
// When it returns, the transaction has ended, or can no longer begin.
func (c *call) serveMiddleware() httpapi.Response {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	ch := &chain{call: c, ctx: ctx, ended: make(chan struct{})}
	w := newRecorder(c.req, maxResponseBytes)
	err := c.run(c.route.middleware, w, copyRequest(context.WithValue(ctx, chainKey{}, ch), c.req, c.body))
	hasWaited := err == nil && ch.hasPassedOn.Load()
	hasBegun := ch.isTaken.Swap(true)
	if hasBegun {
		cancel()
		<-ch.ended
	}
	var message []byte
	if err == nil {
		message, err = w.limitedMessage()
		if err != nil {
			c.logMisuse("its response exceeded 64 MiB or did not match its Content-Length")
			err = errPanic
		}
	}

	a := c.api
	result := ch.result
	// Otherwise, it is certain that this request has written nothing, and the middleware answers it.
	hasResult := hasBegun && result.Problem != errMiddlewareDeadline
	switch {
	case err == errPanic || ch.nextCalls.Load() > 1:
		resp := a.Refuse(errMiddlewareFailed)
		if hasBegun {
			resp.Outcome = protocol.OutcomeUnknown
			resp.Sequence = c.id.Sequence // without it, a balancer would repeat the failure until its timeout
		}
		return resp
	case hasResult && result.Message == "":
		return result // balancers must be able to read the node's refusal
	case hasResult && !hasWaited && !c.isRead:
		return a.Fail(errResponseDropped, true) // a balancer's retry gets the stored response
	case !hasResult && c.program.node.Group.IsStopping():
		return a.Fail(errShuttingDown, true) // the middleware may have failed only because of the stop
	case err != nil:
		return a.Fail(err, !c.isRead)
	case !hasResult:
		result = httpapi.Response{Index: c.program.node.AppliedIndex()}
	}
	result.Status = w.status
	result.Message = httpapi.Message(message)
	// A balancer rejects a success without its number. An error gets the number only from the state
	// machine: an earlier attempt may have been executed, and the balancer must tell its client so.
	if result.Status < http.StatusBadRequest {
		result.Sequence = c.id.Sequence
	}
	return result
}

// logMisuse logs what the middleware has done wrong.
func (c *call) logMisuse(cause string) {
	c.program.node.Log().Error("route middleware failed", zap.String("route", c.route.pattern), zap.String("cause", cause))
}

// serveNext is the handler inside of all middleware. It runs the transaction, and writes its result.
// It always writes a status, because middleware would take silence for a success.
func serveNext(w http.ResponseWriter, req *http.Request) {
	ch, ok := req.Context().Value(chainKey{}).(*chain)
	if !ok {
		panic("node: middleware replaced the request's context; derive the new one from r.Context()")
	}
	if ch.nextCalls.Add(1) > 1 {
		ch.call.logMisuse("it called the next handler twice")
		writeResponse(w, ch.call.api.Refuse(errMiddlewareFailed))
		return
	}
	body, err := readReplacedBody(req)
	if err == nil && ch.isTaken.Swap(true) {
		err = errMiddlewareDeadline
	}
	if err != nil {
		writeResponse(w, ch.call.api.Refuse(err))
		return
	}
	ch.transact(req, body)
	writeResponse(w, ch.result)
	ch.hasPassedOn.Store(true)
}

// transact runs the transaction, and sets ch.result.
func (ch *chain) transact(req *http.Request, body []byte) {
	defer close(ch.ended)
	c := ch.call
	ctx, cancel := context.WithCancel(req.Context())
	defer cancel()
	stop := context.AfterFunc(ch.ctx, cancel) // the middleware may have used context.WithoutCancel
	defer stop()
	ch.result = c.transact(ctx, req, body)
	isNotApplied := ch.result.Message == "" && ch.result.Outcome != protocol.OutcomeUnknown
	if isNotApplied && ctx.Err() != nil && c.ctx.Err() == nil {
		ch.result = c.api.Refuse(errMiddlewareDeadline)
	}
}

// readReplacedBody returns the body of a request, which middleware may have limited or decoded. A
// handler never gets a part of a body, because it may commit that part.
func readReplacedBody(req *http.Request) ([]byte, error) {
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

// writeResponse writes the result of a transaction to middleware. The handler's headers replace
// those that the middleware has set, except for the two to which each layer adds.
func writeResponse(w http.ResponseWriter, resp httpapi.Response) {
	header := w.Header()
	body := string(resp.Body)
	switch {
	case resp.Message != "":
		own := make(http.Header)
		body = resp.Message.Split(func(name, value string) { own[name] = append(own[name], value) })
		for name, values := range own {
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
		_, _ = io.WriteString(w, body) // the recorder notes a response that is too long
	}
}
