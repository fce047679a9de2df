package routing

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// errHTTPSOnly indicates that a node's client port has rejected a plaintext probe.
var errHTTPSOnly = errors.New("it accepts only HTTPS; set certs to the directory that contains the balancer's certificates, " +
	"and if tls is off, start every backend with https://")

// chooseTLS decides how new connections to a backend are encrypted. Reports can be forged, so they
// cannot turn off TLS that the settings require. r.mu must be held.
func (r *Registry) chooseTLS(be *Backend) {
	switch {
	case r.cfg.TLSOnly, r.cfg.Nodes != nil && be.observation.Report.TLS:
		be.Pool.TLS.Store(r.cfg.Nodes.Client(certs.Node, be.reportedID()))
	case r.cfg.encryptsRequests():
		be.Pool.TLS.Store(r.cfg.requestTLS(be.HTTP))
	case be.isUp() || be.Pool.TLS.Load() == nil:
		be.Pool.TLS.Store(r.cfg.tlsFor(be.HTTP))
	}
}

// requestTLS returns the TLS configuration for requests to addr, given that all configured backends
// use https://.
func (c *Config) requestTLS(addr string) *tls.Config {
	configured := slices.ContainsFunc(c.Backends, func(a Address) bool { return a.HTTP == addr })
	if configured || c.encryptsChecks() {
		return c.tlsFor(withHTTPS(addr))
	}

	// The address came from a plaintext report, and a forger can get a public certificate for a
	// host of their own. Require an identity that the settings vouch for instead.
	if c.Servers.Authorities() != nil {
		return c.Servers.Client(certs.Node, "")
	}
	return c.tlsFor(c.Backends[0].HTTP)
}

// mayRequireTLS reports whether we are using plaintext with a node that supports TLS. Registry.mu
// must be held.
func (be *Backend) mayRequireTLS() bool {
	return be.observation.Report.TLS && be.Pool.TLS.Load() == nil
}

// healthEndpoint returns the address and TLS configuration for be's health checks. Registry.mu must
// be held.
func (c *Config) healthEndpoint(be *Backend) (string, *tls.Config) {
	addr := be.health
	if c.encryptsChecks() || isHTTPS(be.Health) {
		addr = withHTTPS(addr)
	}

	// An explicit https:// address is verified against its host. For other addresses we prefer the
	// cluster's own rules, because a node's certificate need not list the host that it advertises.
	return addr, cmp.Or(c.healthTLS(be.health), c.Nodes.Client(certs.Node, ""), c.healthTLS(addr))
}

// encryptsRequests reports whether requests to all backends, including discovered ones, use TLS.
func (c *Config) encryptsRequests() bool {
	return c.TLSOnly || !slices.ContainsFunc(c.Backends, func(a Address) bool { return !isHTTPS(a.HTTP) })
}

// encryptsChecks is like encryptsRequests, but for health checks.
func (c *Config) encryptsChecks() bool {
	return c.TLSOnly || !slices.ContainsFunc(c.Backends, func(a Address) bool { return !isHTTPS(a.Health) })
}

// tlsFor returns the TLS configuration for requests to addr, or nil if it is not an https:// address.
// The certificate must match either the host in addr or Checks.Host.
func (c *Config) tlsFor(addr string) *tls.Config {
	if !isHTTPS(addr) {
		return nil
	}
	return c.Servers.HostClient(c.serverName(addr), hostOnly(addr))
}

// healthTLS is like tlsFor, but for health checks, which may have a client certificate of their own.
func (c *Config) healthTLS(addr string) *tls.Config {
	if !isHTTPS(addr) {
		return nil
	}
	return c.Servers.HealthClient(c.serverName(addr), hostOnly(addr))
}

func (c *Config) serverName(addr string) string {
	site := url.URL{Host: c.Checks.Host}
	return cmp.Or(site.Hostname(), hostOnly(addr))
}

func isHTTPS(addr string) bool { return strings.HasPrefix(addr, healthcheck.HTTPS) }

func withHTTPS(addr string) string { return healthcheck.HTTPS + arbiter.HostPort(addr) }
