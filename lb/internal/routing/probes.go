package routing

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/network/dial"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"github.com/valyala/fasthttp"
)

// runProbes starts the arbiter's probes, and cancels those that it no longer wants. r.mu must be held.
func (r *Registry) runProbes(want []arbiter.Probe) {
	for p, cancel := range r.probes {
		if p.Kind != arbiter.ProbePort && !slices.Contains(want, p) {
			cancel()
			delete(r.probes, p)
		}
	}

	for _, p := range want {
		if p.Kind == arbiter.ProbePort {
			r.checkPortLocked(backendOf(p.Backend))
			continue
		}
		r.launch(p, func(result arbiter.ProbeResult) {
			if r.arbiter.Probed(p, result, time.Now()) {
				backendOf(p.Backend).poke()
			}
			r.publish()
		})
	}
}

// launch runs p in the background, unless it is running already. It then calls done with r.mu held, unless p
// has been cancelled. r.mu must be held.
func (r *Registry) launch(p arbiter.Probe, done func(arbiter.ProbeResult)) {
	if r.probes[p] != nil || r.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(r.ctx)
	r.probes[p] = cancel
	be := backendOf(p.Backend)
	addr, checks := r.checksFor(be)

	r.wg.Go(func() {
		defer cancel()
		var result arbiter.ProbeResult
		switch p.Kind {
		case arbiter.ProbePort:
			result.Err = r.prober.checkPort(ctx, be, r.upkeep.SendsRequests)
		case arbiter.ProbeStandIn:
			result.Err = r.prober.checkStandIn(ctx, be, addr, checks)
		case arbiter.ProbeProtection:
			result.Protection = r.prober.askProtection(ctx, be)
		}

		r.mu.Lock()
		defer r.mu.Unlock()
		if ctx.Err() == nil {
			delete(r.probes, p)
			done(result)
		}
	})
}

// A prober sends probes. Tests replace it to run in virtual time.
type prober interface {
	checkPort(ctx context.Context, be *Backend, sendsRequest bool) error
	checkReads(ctx context.Context, be *Backend, sendsRequest bool, timeout time.Duration) bool
	checkStandIn(ctx context.Context, be *Backend, addr string, checks healthcheck.Checks) error
	askProtection(ctx context.Context, be *Backend) arbiter.Protection
}

type networkProber struct{}

func (networkProber) checkPort(ctx context.Context, be *Backend, sendsRequest bool) error {
	_, err := sendProbe(ctx, be, sendsRequest, healthcheck.PathPrimary, be.Timeouts.Raise(portCheckTimeout))
	return err
}

func (networkProber) checkReads(ctx context.Context, be *Backend, sendsRequest bool, timeout time.Duration) bool {
	status, err := sendProbe(ctx, be, sendsRequest, protocol.PathProbe, timeout)
	return err == nil && status != fasthttp.StatusServiceUnavailable
}

// checkStandIn is separate from be's watcher, because the check hangs during an election.
func (networkProber) checkStandIn(ctx context.Context, _ *Backend, addr string, checks healthcheck.Checks) error {
	p := healthcheck.NewProber(addr, checks)
	defer p.Close()
	return p.CheckStandIn(ctx)
}

// askProtection reads a key with a token that cannot exist. Any tokens file rejects that, whatever it
// grants to anonymous clients.
func (networkProber) askProtection(ctx context.Context, be *Backend) arbiter.Protection {
	request := be.Pool.NewRequest(fasthttp.MethodGet, protocol.PathKey+"dengine-lb-token-check?consistency=eventual")
	request.Set(fasthttp.HeaderAuthorization, "Bearer dengine-lb-token-check")

	switch resp, err := roundTripOnce(ctx, be, request, be.Timeouts.Raise(portCheckTimeout)); {
	case err != nil:
		return arbiter.ProtectionUnknown
	case resp.Status == http.StatusUnauthorized:
		return arbiter.ProtectionTokens
	case resp.Code() == "kv_closed":
		return arbiter.ProtectionKVClosed
	}
	return arbiter.ProtectionNone
}

// sendProbe requests path from a node's HTTP port on a new connection, and returns the status of the
// response. Unless sendsRequest is set, the backend only has to accept the connection.
func sendProbe(ctx context.Context, be *Backend, sendsRequest bool, path string, timeout time.Duration) (int, error) {
	var request *fasthttp.RequestHeader
	if sendsRequest {
		request = be.Pool.NewRequest(fasthttp.MethodGet, path)
	}
	resp, err := roundTripOnce(ctx, be, request, timeout)
	return resp.Status, err
}

// roundTripOnce sends request on a new connection. It returns the body only for a 4xx response. If
// request is nil, connecting counts as a 200.
func roundTripOnce(ctx context.Context, be *Backend, request *fasthttp.RequestHeader, timeout time.Duration) (Response, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	c, err := certs.Dial(ctx, be.Pool.TLS.Load(), certs.On, func(ctx context.Context) (net.Conn, error) {
		return dial.Once(ctx, new(net.Dialer), be.Pool.Addr)
	})
	if err != nil {
		return Response{}, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Now()) })()

	if request == nil {
		return Response{Status: fasthttp.StatusOK}, nil
	}

	request.SetUserAgent("dengine-lb")
	request.SetConnectionClose()
	if _, err := request.WriteTo(c); err != nil {
		return Response{}, err
	}

	var header fasthttp.ResponseHeader
	reader := bufio.NewReader(c)
	if err := header.Read(reader); err != nil {
		return Response{}, err
	}

	resp := Response{Status: header.StatusCode()}
	if resp.Status/100 == 4 {
		resp.Body, _ = reader.Peek(header.ContentLength()) // an incomplete body has no error code
	}
	if resp.Code() == protocol.CodeHTTPSOnly {
		return Response{}, errHTTPSOnly
	}
	return resp, nil
}
