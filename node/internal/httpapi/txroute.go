package httpapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/txn"
)

// Limits of a route that runs in a transaction.
const (
	maxStoredResponse = 64 << 10
	txTimeout         = 25 * time.Second
	// maxStuck is how many handlers of a route may be abandoned. Each keeps an old state in memory.
	maxStuck = 64
)

// TxHandler is the handler of a route that runs in a transaction.
type TxHandler func(*txn.Tx, http.ResponseWriter, *http.Request)

// txWriter passes the transaction through http.ServeMux.
type txWriter struct {
	http.ResponseWriter
	tx *txn.Tx
}

// ServeHTTP implements http.Handler, for runHandler only.
func (h TxHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	inner := w.(txWriter)
	h(inner.tx, inner.ResponseWriter, r)
}

// serverError is the message of a response with a status from 500 on. The cluster does not keep it,
// so that a retry can succeed.
type serverError string

func (serverError) Error() string { return "the handler has failed" }

var errSlowHandler = protocol.NewProblem(http.StatusServiceUnavailable, "timeout",
	"the handler has not returned within "+txTimeout.String()+", and nothing was written")

var errStuck = protocol.NewProblem(http.StatusInternalServerError, "handler_failed",
	"too many earlier requests to this route have not returned from its handler: "+
		"correct the program, and restart the node")

// serveTx answers a request to a TxHandler.
func (a *api) serveTx(x *httpserver.Exchange, r *request, req *http.Request) response {
	isWhole, err := x.Buffer(protocol.MaxRouteRequest)
	if err != nil {
		return a.refuse(httpserver.ReadProblem(err, &a.limits))
	}
	if !isWhole {
		_, _ = io.Copy(io.Discard, x.Stream()) // otherwise, a balancer could not tell the outcome
		return a.refuse(httpserver.BodyTooLarge(protocol.MaxRouteRequest))
	}
	body := bytes.Clone(x.Body) // a handler may outlive its request
	ctx, cancel := context.WithTimeout(a.serving, txTimeout)
	defer cancel()
	req = req.WithContext(ctx)
	if r.route.class == classRead {
		return a.viewRoute(r, req, body)
	}
	id, err := r.identity()
	if err != nil {
		return a.refuse(err)
	}
	result, err := a.node.Update(ctx, id, a.routes.fingerprintInput(req, body), func(tx *txn.Tx) (err error) {
		tx.Response, err = a.runHandler(tx, req, body, maxStoredResponse)
		if err != nil {
			return err
		}
		switch status := statusOf(string(tx.Response[:3])); {
		case status >= http.StatusInternalServerError:
			return serverError(tx.Response)
		case status >= http.StatusBadRequest:
			tx.Discard()
		}
		return nil
	})
	if failure, ok := errors.AsType[serverError](err); ok {
		return messageResponse(string(failure), a.node.AppliedIndex())
	}
	resp := a.writeResponse(id.Sequence, nil, &result, err)
	if err == nil {
		resp.status = statusOf(result.Response)
		resp.message = result.Response
		resp.etag = 0
	}
	return resp
}

// viewRoute answers a read.
func (a *api) viewRoute(r *request, req *http.Request, body []byte) response {
	opts, err := r.readOptions()
	if err != nil {
		return a.refuse(err)
	}
	var message []byte
	tx, err := a.node.View(req.Context(), opts, func(tx *txn.Tx) (err error) {
		message, err = a.runHandler(tx, req, body, maxResponseBytes)
		return err
	})
	if err != nil {
		return a.fail(err, false)
	}
	return messageResponse(string(message), tx.Index())
}

// fingerprintInput returns all that two copies of a request have in common. A client whose request
// differs never gets the kept response.
func (s *Routes) fingerprintInput(req *http.Request, body []byte) []byte {
	b := fmt.Appendf(nil, "%s %s\n", req.Method, req.RequestURI)
	words := strings.Fields(req.Pattern)
	// The host counts only if the pattern has one, because copies may go to different nodes.
	hasHost := !strings.HasPrefix(words[len(words)-1], "/")
	if hasHost {
		b = fmt.Appendf(b, "%s\n", req.Host)
	}
	for _, name := range s.userHeaders {
		values := req.Header.Values(name)
		if http.CanonicalHeaderKey(name) == "Host" { // it is not in Header
			values = []string{req.Host}
		}
		b = fmt.Appendf(b, "%q\n", values)
	}
	return append(b, body...)
}

// runHandler runs a handler once, and returns its response. The handler has a goroutine of its own,
// which is abandoned with tx if the request's context ends first.
func (a *api) runHandler(tx *txn.Tx, req *http.Request, body []byte, limit int) ([]byte, error) {
	stuck := a.routes.stuck[req.Pattern]
	if stuck.Load() >= maxStuck {
		return nil, errStuck
	}
	w := newRecorder(limit)
	clone := req.Clone(req.Context())
	clone.Body = io.NopCloser(bytes.NewReader(body))
	returned := make(chan bool, 1)
	go func() {
		a.callHandler(txWriter{w, tx}, clone, func(hasReturned bool) { returned <- hasReturned })
	}()
	select {
	case hasReturned := <-returned:
		if !hasReturned {
			return nil, errPanic
		}
	case <-req.Context().Done():
		stuck.Add(1)
		go func() {
			<-returned
			stuck.Add(-1)
		}()
		if a.serving.Err() == nil {
			return nil, errSlowHandler
		}
		return nil, fmt.Errorf("%w: the handler has not returned: %w",
			engine.ErrNotApplied, context.Cause(req.Context()))
	}
	message := w.message()
	if w.isTooLong || len(w.head)+len(w.body) > limit {
		return nil, protocol.NewProblem(http.StatusInternalServerError, "response_too_large",
			fmt.Sprintf("the response of the handler has more than %d bytes, and nothing was written: "+
				"respond with less, or use Handle for this route", limit))
	}
	return message, nil
}
