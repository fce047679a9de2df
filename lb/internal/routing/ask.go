package routing

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/message"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/valyala/fasthttp"
)

// Reply is the response to a request of the balancer's own.
type Reply struct {
	Status int
	Body   []byte
}

// Code returns the error code in the response of a dengine node, or "".
func (r Reply) Code() string { return protocol.ParseProblem(r.Body).Code }

// Ask sends a request of the balancer's own, without a body, to the leader of v, and reads the response, which must be
// short. It ends early if ctx ends or another backend becomes the leader.
func (g *Registry) Ask(ctx context.Context, v *View, request *fasthttp.RequestHeader, by time.Time) (r Reply, err error) {
	be := v.Leader()
	u, err := be.Pool.Get(ctx, netip.Addr{}, by, false)
	if err != nil {
		return r, err
	}
	if !be.Pool.Claim(u, v.Epoch) {
		be.Pool.Put(u)
		return r, pool.ErrNewLeader
	}
	if proof := g.tokens.Proof(); proof != "" {
		request.Set(fasthttp.HeaderAuthorization, proof)
	}
	var response message.Response
	stop := context.AfterFunc(ctx, func() { _ = u.Close() })
	defer func() {
		isOpen := stop()
		be.Pool.Done(u, isOpen && err == nil && response.KeepsAlive)
	}()
	if err := u.Ask(request, &response, by); err != nil {
		return r, err
	}
	if response.Length < 0 || response.Length > message.ShortResponse {
		return r, fmt.Errorf("%w: its length is not known, or more than %d bytes", message.ErrBadResponse, message.ShortResponse)
	}
	r = Reply{Status: response.Status, Body: make([]byte, response.Length)}
	_, err = io.ReadFull(u.Reader, r.Body)
	return r, err
}
