package httpserver

import (
	"crypto/tls"
	"errors"
	"net"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// OperatorConfig has the settings of a health or admin port.
type OperatorConfig struct {
	Conns     int           // see Limits
	Hosts     http1.Hosts   // see Limits
	TLS       *tls.Config   // for clients that use TLS; nil if none may
	Mode      certs.Mode    // says whether other clients are accepted
	IdleGrace time.Duration // see Config
}

// NewForOperators returns a Server for a health or admin port, whose requests have short bodies or
// none. Its Handler is an OperatorHandler.
func NewForOperators(ln net.Listener, c OperatorConfig, log *zap.Logger) *Server {
	limits := DefaultLimits()
	limits.BodyBytes = 1 << 10
	limits.Conns = c.Conns
	limits.Hosts = c.Hosts
	probes := []string{"/livez", "/readyz"} // so that health checks are the same with and without TLS
	s := New(ln, Config{
		Limits:     limits,
		TLS:        c.TLS,
		TLSOnly:    c.Mode == certs.On,
		PlainPaths: probes,
		IdleGrace:  c.IdleGrace,
	}, log)
	s.ln.Setting = ""                            // max-connections applies only to the port for clients
	s.fast.DisableHeaderNamesNormalizing = false // the handlers look up headers by their usual names
	return s
}

// OperatorHandler is a Handler that gets fasthttp's own view of each request, with the whole body.
type OperatorHandler fasthttp.RequestHandler

// Serve implements Handler.
func (h OperatorHandler) Serve(x *Exchange) {
	err := x.BufferAll()
	if problem, ok := errors.AsType[*protocol.Problem](err); ok {
		x.Refuse(problem)
		return
	}
	x.ctx.Request.SetBody(x.Body)
	x.ctx.Request.Header.SetContentLength(len(x.Body))
	h(x.ctx)
}

// AddErrorHeaders implements Handler.
func (OperatorHandler) AddErrorHeaders(*Exchange, bool) {}
