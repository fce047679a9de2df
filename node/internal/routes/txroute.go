package routes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/dengine/dengine/node/internal/txn"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Limits of a route that runs in a transaction.
const (
	maxStoredResponse = 64 << 10
	// maxResponseBytes limits the responses that the cluster does not keep: to reads, and of middleware.
	maxResponseBytes = 64 << 20
	txTimeout        = 25 * time.Second
	// slowTransaction is the duration from which a request is logged.
	slowTransaction = time.Second
	// maxStuck is how many goroutines of a route may be abandoned. Each may keep an old state in
	// memory.
	maxStuck = 64
)

// txRoute is a route whose handler runs in a transaction.
type txRoute struct {
	pattern    string
	handler    func(*txn.Tx, http.ResponseWriter, *http.Request)
	middleware http.Handler // all of it, around serveNext; nil if the route has none
	stuck      atomic.Int64 // goroutines that were abandoned, and still run
	conflicts  prometheus.Counter
}

// ServeHTTP does nothing. It lets http.ServeMux find the route, and set the path values of a request.
func (*txRoute) ServeHTTP(http.ResponseWriter, *http.Request) {}

// serverError is the message of a response with a status of 500 or above. The cluster does not keep it,
// so that a retry can succeed.
type serverError string

func (serverError) Error() string { return "the handler failed" }

var errSlowHandler = protocol.NewProblem(http.StatusServiceUnavailable, "timeout",
	"the handler did not return within "+txTimeout.String()+", so nothing was written")

var errStuck = protocol.NewProblem(http.StatusInternalServerError, "handler_failed",
	"too many earlier requests are stuck in this route's handler; "+
		"fix the application and restart the node")

// errShuttingDown makes a balancer send the request to another node.
var errShuttingDown = fmt.Errorf("%w: %w", consensus.ErrNotApplied, consensus.ErrClosed)

// call is one request to a txRoute.
type call struct {
	program *program
	api     *httpapi.API
	route   *txRoute
	conn    *httpserver.Conn // only for CheckClient, because the call may outlive its request
	ctx     context.Context  // ends after txTimeout, or when the node no longer serves
	req     *http.Request    // as the client has sent it; the program gets only copies
	body    []byte
	token   string // the name of the client's dengine token

	isRead  bool
	options engine.ReadOptions // of a read
	id      engine.DedupID     // of a write

	// The transaction sets these fields, for the log.
	runs      int
	inHandler time.Duration // of all runs
	conflict  string        // see engine.Conflicts.Prefix
}

// serveTx answers a request to a txRoute.
func (p *program) serveTx(r httpapi.ProgramRequest, req *http.Request, route *txRoute) httpapi.Response {
	c := &call{program: p, api: r.API, route: route, conn: r.Exchange.Conn(), req: req, token: r.TokenName(), isRead: r.IsRead()}
	if err := c.readRequest(r); err != nil {
		resp := c.api.Refuse(err)
		c.record(resp.Status, 0)
		return resp
	}
	began := time.Now()
	ctx, cancel := context.WithDeadline(p.serving, began.Add(p.table.txTimeout))
	defer cancel()
	c.ctx = ctx
	p.table.mux.ServeHTTP(nil, req) // see txRoute.ServeHTTP
	var resp httpapi.Response
	if route.middleware == nil {
		resp = c.transact(ctx, req, c.body)
	} else {
		resp = c.serveMiddleware()
	}
	resp.IsProgramFailure = resp.Problem == errSlowHandler
	c.record(resp.Status, time.Since(began))
	return resp
}

// readRequest reads the body, and the options or the deduplication id. An error is the client's
// mistake.
func (c *call) readRequest(r httpapi.ProgramRequest) error {
	x := r.Exchange
	isWhole, err := x.Buffer(protocol.MaxRouteRequest)
	if err != nil {
		limits := c.api.Limits()
		return httpserver.ReadProblem(err, &limits)
	}
	if !isWhole {
		_, _ = io.Copy(io.Discard, x.Stream()) // otherwise, a balancer could not tell the outcome
		return httpserver.BodyTooLarge(protocol.MaxRouteRequest)
	}
	c.body = bytes.Clone(x.Body) // a handler may outlive its request
	if c.isRead {
		c.options, err = r.ReadOptions()
	} else {
		c.id, err = r.DedupID()
	}
	return err
}

// record adds the request to the metrics of its route, and logs it if it was slow.
func (c *call) record(status int, took time.Duration) {
	c.program.table.durations.WithLabelValues(c.route.pattern, httpapi.StatusClass(status)).Observe(took.Seconds())
	if took > slowTransaction {
		c.program.node.Log().Warn("slow transaction", zap.String("route", c.route.pattern), zap.Int("status", status),
			zap.Duration("took", took), zap.Duration("in_handler", c.inHandler),
			zap.Int("runs", c.runs), zap.String("conflict", c.conflict))
	}
}

// transact runs the handler in a transaction, or finds the response that the cluster has kept. The
// handler gets copies of req with ctx and body. transact returns soon after ctx is done.
func (c *call) transact(ctx context.Context, req *http.Request, body []byte) httpapi.Response {
	if c.isRead {
		return c.view(ctx, req, body)
	}
	return c.update(ctx, req, body)
}

// view answers a read.
func (c *call) view(ctx context.Context, req *http.Request, body []byte) httpapi.Response {
	var message []byte
	tx, err := c.program.node.View(ctx, c.options, func(tx *txn.Tx) (err error) {
		message, err = c.runHandler(tx, copyRequest(ctx, req, body), maxResponseBytes)
		return err
	})
	if err != nil {
		return c.api.Fail(err, false)
	}
	return httpapi.Message(message).Response(tx.Index())
}

// update answers a write.
func (c *call) update(ctx context.Context, req *http.Request, body []byte) httpapi.Response {
	id, fingerprint := c.identify(User(ctx))
	var onCommit []func() // of the last run
	hasTimedOut := false
	updateCtx := consensus.WithRetryCheck(ctx, c.conn.CheckClient)
	result, err := c.program.node.Update(updateCtx, id, fingerprint, func(tx *txn.Tx) error {
		if err := c.conn.CheckClient(); err != nil { // the request may have waited for a leader or a lock
			return err
		}
		message, err := c.runHandler(tx, copyRequest(ctx, req, body), maxStoredResponse)
		if err != nil {
			hasTimedOut = err == errSlowHandler
			return err
		}
		switch status := httpapi.Message(message[:3]).Status(); {
		case status >= http.StatusInternalServerError:
			return serverError(message)
		case status >= http.StatusBadRequest:
			tx.Discard()
		}
		tx.Response = message
		onCommit = tx.OnCommitFunctions()
		return nil
	})
	c.route.conflicts.Add(float64(result.Conflicts.Count))
	c.conflict = result.Conflicts.Prefix()
	if hasTimedOut { // Update may report only that ctx is done
		return c.api.Refuse(errSlowHandler)
	}
	if failure, ok := errors.AsType[serverError](err); ok {
		return httpapi.Message(failure).Response(c.program.node.AppliedIndex())
	}
	resp := c.api.UpdateResponse(id.Sequence, &result, err)
	if err != nil {
		return resp
	}
	if len(onCommit) > 0 && !result.Replayed {
		c.runOnCommit(onCommit)
	}
	return resp
}

// identify returns the deduplication id of a write, and all that two copies of its request have in
// common. A client whose request differs never gets the stored response. user is the name that
// middleware has given to the client, or "".
func (c *call) identify(user string) (id engine.DedupID, fingerprint []byte) {
	id = c.id
	if id.Sequence == 0 && len(id.Key) == 0 {
		return id, nil
	}
	req := c.req
	cookies := req.Header.Values("Cookie")
	if user != "" {
		// The name replaces the user's credentials, which can change between two copies. The name
		// of a token has no line break, so no other client has this scope: see dedupID in package httpapi.
		id.Scope = []byte("\n" + c.token + "\n" + user)
		cookies = nil
	}
	fingerprint = fmt.Appendf(nil, "%s %s\n", req.Method, req.RequestURI)
	words := strings.Fields(c.route.pattern)
	// The host counts only if the pattern has one, because copies may go to different nodes.
	hasHost := !strings.HasPrefix(words[len(words)-1], "/")
	if hasHost {
		fingerprint = fmt.Appendf(fingerprint, "%s\n", req.Host)
	}
	fingerprint = fmt.Appendf(fingerprint, "%q\n", cookies)
	return id, appendComparableBody(fingerprint, req.Header.Get("Content-Type"), c.body)
}

// copyRequest returns a request that the program may change.
func copyRequest(ctx context.Context, req *http.Request, body []byte) *http.Request {
	clone := req.Clone(ctx)
	clone.Body = io.NopCloser(bytes.NewReader(body))
	return clone
}

// runHandler runs the handler once, and returns its response, which may have limit bytes. After an
// error, the handler may still use tx.
func (c *call) runHandler(tx *txn.Tx, req *http.Request, limit int) ([]byte, error) {
	c.runs++
	began := time.Now()
	w := newRecorder(req, limit)
	err := c.run(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { c.route.handler(tx, w, r) }), w, req)
	c.inHandler += time.Since(began)
	if err != nil {
		return nil, err
	}
	if c.route.middleware != nil {
		w.hasType = true // the middleware may set the type, so it must not be guessed
	}
	return w.limitedMessage()
}

// run calls the handler or the middleware in its own goroutine. If the context of the request
// ends first, run abandons the goroutine with w.
func (c *call) run(h http.Handler, w *recorder, req *http.Request) error {
	if c.route.stuck.Load() >= maxStuck {
		return errStuck
	}
	ctx := req.Context() // the handler may change req
	ended := make(chan bool, 1)
	go c.program.callHandler(h, w, req, func(hasReturned bool) { ended <- hasReturned })
	select {
	case hasReturned := <-ended:
		if !hasReturned {
			return errPanic
		}
		return nil
	case <-ctx.Done():
	}
	c.route.abandon(ended)
	if c.program.serving.Err() != nil {
		return errShuttingDown
	}
	return errSlowHandler
}

// runOnCommit calls the OnCommit functions. If they hang, the client still gets its response.
func (c *call) runOnCommit(functions []func()) {
	ended := make(chan bool, 1)
	go func() {
		c.program.tasks.RunOnCommit(functions)
		ended <- true
	}()
	select {
	case <-ended:
	case <-c.ctx.Done():
		c.route.abandon(ended)
	}
}

// abandon counts a goroutine as stuck until it sends to ended.
func (t *txRoute) abandon(ended <-chan bool) {
	t.stuck.Add(1)
	go func() {
		<-ended
		t.stuck.Add(-1)
	}()
}
