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
	"github.com/valyala/fasthttp"
)

// A probe is a question for a backend that its health checks don't answer.
type probe struct {
	backend *Backend
	kind    probeKind
	round   uint64 // tells a probe from an earlier one whose answer no longer counts
}

type probeKind uint8

const (
	probePort       probeKind = iota // does its client port respond? The answer goes to Backend.port.
	probeStandIn                     // can it reach a quorum?
	probeProtection                  // does it check tokens?
)

type probeResult struct {
	err        error      // for probePort and probeStandIn
	protection protection // for probeProtection
}

// runProbes starts the arbiter's probes, and cancels those that it no longer wants. r.mu must be held.
func (r *Registry) runProbes(want []probe) {
	for p, cancel := range r.probes {
		if p.kind != probePort && !slices.Contains(want, p) {
			cancel()
			delete(r.probes, p)
		}
	}

	for _, p := range want {
		if p.kind == probePort {
			r.checkPortLocked(p.backend)
			continue
		}
		r.launch(p, func(result probeResult) {
			if r.arbiter.probed(p, result, time.Now()) {
				p.backend.poke()
			}
			r.publish()
		})
	}
}

// launch runs p in the background, unless it is running already. It then calls done with r.mu held, unless p
// has been cancelled. r.mu must be held.
func (r *Registry) launch(p probe, done func(probeResult)) {
	if r.probes[p] != nil || r.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(r.ctx)
	r.probes[p] = cancel
	addr, checks := r.checksFor(p.backend)

	r.wg.Go(func() {
		defer cancel()
		var result probeResult
		switch p.kind {
		case probePort:
			result.err = r.prober.checkPort(ctx, p.backend, r.upkeep.sendsRequests)
		case probeStandIn:
			result.err = r.prober.checkStandIn(ctx, p.backend, addr, checks)
		case probeProtection:
			result.protection = r.prober.askProtection(ctx, p.backend)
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
	checkStandIn(ctx context.Context, be *Backend, addr string, checks healthcheck.Checks) error
	askProtection(ctx context.Context, be *Backend) protection
}

type networkProber struct{}

func (networkProber) checkPort(ctx context.Context, be *Backend, sendsRequest bool) error {
	_, err := sendProbe(ctx, be, sendsRequest, healthcheck.PathPrimary, be.Timeouts.Raise(portCheckTimeout))
	return err
}

// checkStandIn is separate from be's watcher, because the check hangs during an election.
func (networkProber) checkStandIn(ctx context.Context, _ *Backend, addr string, checks healthcheck.Checks) error {
	p := healthcheck.NewProber(addr, checks)
	defer p.Close()
	return p.CheckStandIn(ctx)
}

// askProtection reads a key with a token that cannot exist. Any tokens file rejects that, whatever it
// grants to anonymous clients.
func (networkProber) askProtection(ctx context.Context, be *Backend) protection {
	request := be.Pool.NewRequest(fasthttp.MethodGet, protocol.PathKey+"dengine-lb-token-check?consistency=eventual")
	request.Set(fasthttp.HeaderAuthorization, "Bearer dengine-lb-token-check")

	switch resp, err := roundTripOnce(ctx, be, request, be.Timeouts.Raise(portCheckTimeout)); {
	case err != nil:
		return protectionUnknown
	case resp.Status == http.StatusUnauthorized:
		return protectionTokens
	case resp.Code() == "kv_closed":
		return protectionKVClosed
	}
	return protectionNone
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
