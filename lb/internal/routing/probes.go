package routing

import (
	"context"
	"net/http"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// A prober asks a backend what its health checks cannot tell us. Tests replace it to run in virtual time.
type prober interface {
	checkPort(ctx context.Context, be *Backend, isNode bool) error
	checkStandIn(ctx context.Context, be *Backend, addr string, checks healthcheck.Checks) error
	askProtection(ctx context.Context, be *Backend) protection
}

type networkProber struct{}

func (networkProber) checkPort(ctx context.Context, be *Backend, isNode bool) error {
	_, err := sendProbe(ctx, be, isNode, healthcheck.PathPrimary, be.Timeouts.Raise(portCheckTimeout))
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
