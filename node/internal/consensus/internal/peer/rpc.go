package peer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"sync"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
)

// RPC defines a type of request between members, other than raft's own. The request and response
// are each sent as a JSON object with a single field, of type Req and Resp respectively.
type RPC[Req, Resp any] struct {
	Name          string // request field name; also the key in Handlers.RPCs and permissions
	ResponseField string
}

// An envelope is the single-field JSON object that wraps a request or response.
type envelope map[string]json.RawMessage

// errorField is the response field that carries an error message.
const errorField = "error"

// errUnknownMessage is returned for a message that this node does not recognise because it is
// running an older version.
var errUnknownMessage = errors.New("unknown message; the nodes are running different versions")

// A Handler serves one type of RPC. from identifies the member that sent the request.
type Handler func(from membership.Self, req json.RawMessage) (response any, err error)

// HandledBy returns a Handler that decodes requests for this RPC and passes them to handle.
func (r RPC[Req, Resp]) HandledBy(handle func(from membership.Self, req Req) (Resp, error)) Handler {
	return func(from membership.Self, data json.RawMessage) (any, error) {
		var req Req
		if err := json.Unmarshal(data, &req); err != nil {
			return nil, err
		}
		response, err := handle(from, req)
		return map[string]Resp{r.ResponseField: response}, err
	}
}

// Call sends a request to the given member and returns the response. If the remote handler fails,
// only the text of its error is preserved. If ctx is done first, the response is drained in the
// background so that the connection can be reused.
func (r RPC[Req, Resp]) Call(ctx context.Context, p *Port, to string, req Req) (Resp, error) {
	return r.CallWithHook(ctx, p, to, req, func() {})
}

// CallWithHook is like Call but runs beforeSend after obtaining a connection, just before sending
// the request.
func (r RPC[Req, Resp]) CallWithHook(
	ctx context.Context, p *Port, to string, req Req, beforeSend func(),
) (result Resp, err error) {
	c, err := p.awaitSpare(ctx, to)
	if err != nil {
		return result, err
	}

	beforeSend()
	var response envelope
	done := make(chan error, 1)
	// This goroutine cannot leak, because the port closes stalled connections.
	go func() {
		var err error
		response, err = c.call(map[string]Req{r.Name: req})
		done <- err
	}()

	select {
	case err = <-done:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if err != nil {
		return result, err
	}

	if remoteErr := response[errorField]; remoteErr != nil {
		var text string
		if err := json.Unmarshal(remoteErr, &text); err != nil {
			return result, err
		}
		return result, errors.New(text)
	}
	err = json.Unmarshal(response[r.ResponseField], &result)
	return result, err
}

// call sends a request and returns the response. It returns c to the pool on success and closes it
// on failure.
func (c *Outbound) call(request any) (response envelope, err error) {
	stop := context.AfterFunc(c.port.ctx, func() { c.Close() })
	defer stop()

	c.BeginWait()
	err = roundTrip(c, request, &response)
	c.EndWait()
	if err != nil {
		c.Close()
		return nil, err
	}

	c.release()
	return response, nil
}

// CallAll sends req to the given members concurrently and passes each response or error to handle.
// It returns once every request has completed or failed, or when ctx is done. Calls to handle are
// serialised.
func (r RPC[Req, Resp]) CallAll(
	ctx context.Context, p *Port, to []string, req Req, handle func(member string, resp Resp, err error),
) {
	callAll(to, func(m string) (Resp, error) { return r.Call(ctx, p, m, req) }, handle)
}

// callAll runs call for each target concurrently and passes the results to handle, one at a time.
func callAll[Resp any](targets []string, call func(string) (Resp, error), handle func(string, Resp, error)) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, target := range targets {
		wg.Go(func() {
			resp, err := call(target)
			mu.Lock()
			defer mu.Unlock()
			handle(target, resp, err)
		})
	}
	wg.Wait()
}

// serveRPCs handles requests until the caller switches to another stream kind, and returns that
// kind. Frames always start with a zero byte, so any other byte signals a switch.
func (p *Port) serveRPCs(c *inbound, from caller) (next byte, err error) {
	for {
		first := make([]byte, 1)
		if _, err := io.ReadFull(c, first); err != nil || first[0] != 0 {
			return first[0], err
		}
		var request envelope
		if err := ReadFrame(io.MultiReader(bytes.NewReader(first), c), &request); err != nil {
			return 0, err
		}

		c.responding.Store(true)
		err := WriteFrame(c, p.Handlers().respond(from, request))
		c.responding.Store(false)
		if err != nil {
			return 0, err
		}

		if from.sender != Member { // force a new handshake, since the caller may become a member
			return 0, errNotPermitted
		}
		if p.Node.Excludes(c.member) { // removed during the request
			return 0, errNotPermitted
		}
	}
}

// respond dispatches a request to its handler and returns the response. The request must have
// exactly one field.
func (h *Handlers) respond(from caller, request envelope) (response any) {
	err := errUnknownMessage
	for kind, data := range request {
		if handle := h.RPCs[kind]; handle != nil && len(request) == 1 {
			if err = from.sender.Check(kind); err == nil {
				response, err = handle(from.hello.membership().From, data)
			}
		}
	}

	if err != nil {
		return map[string]string{errorField: err.Error()}
	}
	return response
}
