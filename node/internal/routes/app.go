package routes

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"sync"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/dengine/dengine/node/internal/tasks"
	"github.com/dengine/dengine/node/internal/txn"
	"go.uber.org/zap"
)

// app implements httpapi.App by serving a Table's routes on a node.
type app struct {
	table    *Table
	node     *engine.Node
	tasks    *tasks.Group
	serveCtx context.Context // handlers that are still running are abandoned when this is done
}

// errHasSequence tells the balancer to resend a write without a sequence number.
var errHasSequence = protocol.NewProblem(protocol.StatusDeclined, protocol.CodeNotOnce,
	"this route cannot deduplicate retries; send the request without "+protocol.HeaderSequence)

// Serve implements httpapi.App.
func (a *app) Serve(r httpapi.AppRequest) {
	req := newRequest(r.Exchange, r.URL)
	handler, pattern := a.table.mux.Handler(req)
	req.Pattern = pattern

	route, isTx := handler.(*txRoute)
	switch {
	case !isTx && r.HasSequence():
		refuse(r, a.declineSequence(r))
	case !a.table.running.enter():
		refuse(r, r.API.Fail(errShuttingDown, true))
	case isTx:
		defer a.table.running.leave()
		resp := a.serveTx(r, req, route)
		resp.IsBuffered = true
		r.Respond(resp)
	default:
		a.servePlain(r, req, sync.OnceFunc(a.table.running.leave))
	}
}

// declineSequence returns the response to a numbered write to an ordinary route.
//
// If an earlier attempt went unanswered, it may have reached a version of the application in which
// the route is transactional. The balancer then asks us to withdraw the number, which we do by
// committing an empty transaction under it. That fails if the attempt was executed.
func (a *app) declineSequence(r httpapi.AppRequest) httpapi.Response {
	declined := r.API.Reject(errHasSequence)
	if !r.Withdraws() {
		return declined
	}

	id, err := r.DedupID()
	if err != nil {
		return r.API.Reject(err)
	}
	number := engine.DedupID{Session: id.Session, Sequence: id.Sequence} // the idempotency key stays unused

	ctx, cancel := context.WithTimeout(a.serveCtx, a.table.txTimeout)
	defer cancel()
	result, err := a.node.Update(ctx, number, []byte("withdrawn"), func(*txn.Tx) error { return nil })
	if errors.Is(err, engine.ErrSequenceReused) {
		return declined
	}
	if err != nil {
		return r.API.UpdateResponse(id.Sequence, &result, err)
	}

	declined.Sequence = id.Sequence
	return declined
}

// refuse responds to a request without running its handler.
func refuse(r httpapi.AppRequest, resp httpapi.Response) {
	_ = r.Exchange.BufferAll() // drain the body so that the balancer can reuse the connection
	r.Respond(resp)
}

// newRequest converts x to an http.Request. It does not set the body.
func newRequest(x *httpserver.Exchange, u *url.URL) *http.Request {
	h := &x.Head
	req := &http.Request{
		Method:     string(h.Method),
		URL:        u,
		RequestURI: string(h.Target),
		Host:       string(h.Host),
		Proto:      "HTTP/1.1",
		ProtoMajor: 1,
		ProtoMinor: 1,
		Header:     make(http.Header, len(h.Fields)),
		Close:      x.CloseRequested(),
		RemoteAddr: x.Conn().RemoteAddr().String(),
		TLS:        x.Conn().TLS(),
	}

	if h.IsHTTP10 {
		req.Proto = "HTTP/1.0"
		req.ProtoMinor = 0
	}
	if h.HasBody() {
		req.ContentLength = int64(h.Length)
	}
	if h.Length == http1.Chunked {
		req.TransferEncoding = []string{"chunked"}
	}

	for _, f := range h.Fields {
		hidden := f.Is("Host") || f.Is("Transfer-Encoding") || f.Is(protocol.HeaderCluster) ||
			f.Is(protocol.HeaderSession) // session IDs are secret
		if !hidden {
			req.Header.Add(string(f.Name), string(f.Value))
		}
	}
	return req
}

// callHandler runs an application handler and then calls finish, passing false if the handler
// panicked or called runtime.Goexit.
func (a *app) callHandler(h http.Handler, w http.ResponseWriter, req *http.Request, finish func(returned bool)) {
	returned := false
	defer func() {
		recovered := recover()
		if !returned && recovered != http.ErrAbortHandler {
			a.node.Log().Error("application handler panicked", zap.String("method", req.Method),
				zap.String("pattern", req.Pattern), zap.Any("panic", recovered), zap.Stack("stack"))
		}

		if req.MultipartForm != nil {
			_ = req.MultipartForm.RemoveAll() // as in net/http; the handler may have moved the files
		}
		finish(returned)
	}()

	h.ServeHTTP(w, req)
	returned = true
}

var errPanic = protocol.NewProblem(http.StatusInternalServerError, "handler_failed",
	"this route's handler panicked; see the node's log for details")
