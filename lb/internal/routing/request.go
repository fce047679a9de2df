package routing

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/valyala/fasthttp"
)

// Response is the result of Registry.RequestLeader.
type Response struct {
	Status int
	Body   []byte
}

// Code returns the dengine error code in the response body, if any.
func (r Response) Code() string { return protocol.ParseProblem(r.Body).Code }

// RequestLeader sends a request to v's leader on the balancer's own behalf and returns the
// response. The request has no body, and the response body must be small. The call is aborted if
// ctx is done or the leader changes.
func (r *Registry) RequestLeader(
	ctx context.Context, v *View, request *fasthttp.RequestHeader, deadline time.Time,
) (resp Response, err error) {
	be := v.Writer()
	conn, err := be.Pool.Get(ctx, pool.Want{}, deadline)
	if err != nil {
		return resp, err
	}
	if !be.Pool.BindToLeader(conn, v.LeaderEpoch) {
		be.Pool.Put(conn)
		return resp, pool.ErrNewLeader
	}

	if v.Cluster != "" {
		request.Set(protocol.HeaderCluster, v.Cluster)
	}
	if proof := r.tokens.Proof(); proof != "" {
		request.Set(fasthttp.HeaderAuthorization, proof)
	}

	var header httpmsg.Response
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer func() {
		open := stop()
		be.Pool.Release(conn, open && err == nil && header.KeepAlive)
	}()

	if err := conn.RoundTrip(request, &header, deadline); err != nil {
		return resp, err
	}
	if header.Length < 0 || header.Length > httpmsg.MaxSmallResponse {
		return resp, fmt.Errorf("%w: its length is unknown or exceeds %d bytes",
			httpmsg.ErrBadResponse, httpmsg.MaxSmallResponse)
	}

	resp = Response{Status: header.Status, Body: make([]byte, header.Length)}
	_, err = io.ReadFull(conn.Reader, resp.Body)
	return resp, err
}
