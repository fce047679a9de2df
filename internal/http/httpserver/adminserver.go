package httpserver

import (
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// AdminConfig configures a health or admin port.
type AdminConfig struct {
	Conns     int           // see Limits
	Hosts     http1.Hosts   // see Limits
	TLS       *tls.Config   // if nil, TLS is disabled
	Mode      certs.Mode    // determines whether plaintext is accepted
	IdleGrace time.Duration // see Config

	// DefaultHosts is used if Hosts is empty. It does not apply to /livez and /readyz, which proxies
	// often check under a name of their own.
	DefaultHosts http1.Hosts
}

// NewAdmin returns a Server for a health or admin port, which only accepts small request bodies.
// Use it with an AdminHandler.
func NewAdmin(ln net.Listener, c AdminConfig, log *zap.Logger) *Server {
	limits := DefaultLimits()
	limits.BodyBytes = 1 << 10
	limits.Conns = c.Conns
	limits.Hosts = c.Hosts

	probes := []string{"/livez", "/readyz"} // exempt from TLS, so that enabling it doesn't break health checks
	limits.DefaultHosts(c.DefaultHosts, func(target []byte) bool { return !slices.Contains(probes, string(target)) })
	s := New(ln, Config{
		Limits:     limits,
		TLS:        c.TLS,
		TLSOnly:    c.Mode == certs.On,
		PlainPaths: probes,
		IdleGrace:  c.IdleGrace,
	}, log)

	s.ln.Setting = ""                            // max-connections only applies to the client port
	s.fast.DisableHeaderNamesNormalizing = false // the handlers look up headers by their canonical names
	return s
}

// AdminHandler adapts a fasthttp.RequestHandler to Handler. It buffers the whole request body
// first.
type AdminHandler fasthttp.RequestHandler

// Serve implements Handler.
func (h AdminHandler) Serve(x *Exchange) {
	err := x.BufferAll()
	if problem, ok := errors.AsType[*protocol.Problem](err); ok {
		x.Reject(problem)
		return
	}
	x.ctx.Request.SetBody(x.Body)
	x.ctx.Request.Header.SetContentLength(len(x.Body))
	h(x.ctx)
}

// AddErrorHeaders implements Handler.
func (AdminHandler) AddErrorHeaders(*Exchange, bool) {}
