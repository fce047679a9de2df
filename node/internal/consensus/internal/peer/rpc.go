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

// RPC is a kind of request between members, besides raft's own RPCs. Its request and its response
// are JSON objects with one field each, whose values have the types Req and Resp.
type RPC[Req, Resp any] struct {
	Name          string // the request's field, and the key in Handlers.RPCs and in rights
	ResponseField string
}

// frame has the only field of a request or of a response.
type frame map[string]json.RawMessage

// fieldError is the field of a response that has the text of an error.
const fieldError = "error"

// errUnknownMessage means that this node does not know a kind of message, because it runs an older
// version.
var errUnknownMessage = errors.New("unknown message; the nodes are running different versions")

// Handler responds to the requests of one RPC. from is the member that sent the request.
type Handler func(from membership.Self, req json.RawMessage) (response any, err error)

// HandledBy returns a Handler that calls handle for each request of this kind.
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

// Call sends a request to a member and returns the response. If the member's handler failed, the
// error has the text of the handler's error. If ctx is done first, the connection waits for the
// response in the background, and is then used again.
func (r RPC[Req, Resp]) Call(ctx context.Context, p *Port, to string, req Req) (Resp, error) {
	return r.CallAfter(ctx, p, to, req, func() {})
}

// CallAfter is like Call, but calls beforeSend once it has a connection, just before it sends the request.
func (r RPC[Req, Resp]) CallAfter(ctx context.Context, p *Port, to string, req Req, beforeSend func()) (result Resp, err error) {
	c, err := p.awaitSpare(ctx, to)
	if err != nil {
		return result, err
	}
	beforeSend()
	var response frame
	done := make(chan error, 1)
	go func() { // exits with the connection, which the port closes if it stalls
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
	if failed := response[fieldError]; failed != nil {
		var text string
		if err := json.Unmarshal(failed, &text); err != nil {
			return result, err
		}
		return result, errors.New(text)
	}
	err = json.Unmarshal(response[r.ResponseField], &result)
	return result, err
}

// call sends a request and returns the response. Afterwards, the connection is a spare one, or closed.
func (c *Outbound) call(request any) (response frame, err error) {
	stop := context.AfterFunc(c.port.ctx, func() { c.Close() })
	defer stop()
	c.BeginWait()
	err = WriteFrame(c, request)
	if err == nil {
		err = ReadFrame(c, &response)
	}
	c.EndWait()
	if err != nil {
		c.Close()
		return nil, err
	}
	c.release()
	return response, nil
}

// CallAll sends a request to several members concurrently, and calls handle with each response or error.
// It returns when all members have responded, or their requests have failed, at the latest when ctx
// is done. Calls of handle never overlap.
func (r RPC[Req, Resp]) CallAll(ctx context.Context, p *Port, to []string, req Req, handle func(member string, resp Resp, err error)) {
	callAll(to, func(m string) (Resp, error) { return r.Call(ctx, p, m, req) }, handle)
}

// callAll runs call for all elements of to concurrently, and handle with each result. Calls of handle
// never overlap.
func callAll[Resp any](to []string, call func(string) (Resp, error), handle func(string, Resp, error)) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, target := range to {
		wg.Go(func() {
			resp, err := call(target)
			mu.Lock()
			defer mu.Unlock()
			handle(target, resp, err)
		})
	}
	wg.Wait()
}

// serveRPCs responds to the requests of a connection, until the caller sends the first byte of
// another kind of stream in place of a frame. It returns that kind. The first byte of a frame is 0.
func (p *Port) serveRPCs(c *inbound, from caller) (next byte, err error) {
	for {
		first := make([]byte, 1)
		if _, err := io.ReadFull(c, first); err != nil || first[0] != 0 {
			return first[0], err
		}
		var request frame
		if err := ReadFrame(io.MultiReader(bytes.NewReader(first), c), &request); err != nil {
			return 0, err
		}

		c.responding.Store(true)
		err := WriteFrame(c, p.Handlers().respond(from, request))
		c.responding.Store(false)
		if err != nil {
			return 0, err
		}

		if from.sender != Member { // the caller may be a member by the time of its next request
			return 0, errNoRight
		}
		if p.Node.Excludes(c.member) { // removed during the request
			return 0, errNoRight
		}
	}
}

// respond returns the response to a request, which has one field.
func (h *Handlers) respond(from caller, request frame) (response any) {
	err := errUnknownMessage
	for kind, data := range request {
		if handle := h.RPCs[kind]; handle != nil && len(request) == 1 {
			if err = from.sender.Check(kind); err == nil {
				response, err = handle(from.hello.membership().From, data)
			}
		}
	}
	if err != nil {
		return map[string]string{fieldError: err.Error()}
	}
	return response
}
