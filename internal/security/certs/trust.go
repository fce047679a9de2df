package certs

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"runtime"
	"time"
	"weak"

	"go.uber.org/zap"
)

// The TLS 1.2 cipher suites and the key exchanges follow Mozilla's "intermediate" configuration
// (https://wiki.mozilla.org/Security/Server_Side_TLS). Go's defaults would also allow CBC suites.
var (
	cipherSuites = []uint16{
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	}
	curves = []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256, tls.CurveP384}
)

// Server returns a server configuration. Client certificates are optional, but are rejected unless
// they were issued by a CA in ca.crt. Use Identify to find out who the client is.
func (s *Store) Server() *tls.Config {
	if s == nil {
		return nil
	}

	return &tls.Config{Time: s.now, GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		snap := s.current.Load()
		if s.publicOnly {
			return s.serverConfig(snap.public), nil
		}

		c := s.serverConfig(snap.own)
		c.ClientAuth = tls.VerifyClientCertIfGiven
		c.ClientCAs = snap.cas.roots
		c.VerifyConnection = s.track(hello.Conn, snap.cas, verifyClient, func(tls.ConnectionState) error { return nil })
		return c, nil
	}}
}

// Public returns the configuration for the balancer's client-facing port, which serves public.crt
// if it exists. It does not request client certificates, since that would make browsers prompt the
// user for one.
func (s *Store) Public() *tls.Config {
	if s == nil {
		return nil
	}
	return &tls.Config{Time: s.now, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		snap := s.current.Load()
		if snap.public.certificate.Leaf != nil {
			return s.serverConfig(snap.public), nil
		}
		return s.serverConfig(snap.own), nil
	}}
}

func (s *Store) serverConfig(p keyPair) *tls.Config {
	return &tls.Config{
		Time:             s.now,
		NextProtos:       []string{"http/1.1"},
		Certificates:     []tls.Certificate{p.certificate},
		CipherSuites:     cipherSuites,
		CurvePreferences: curves,
	}
}

// Client returns a configuration for connecting to the named node or balancer, regardless of its
// address. An empty name matches any server of that kind. We present our own certificate if we have
// one.
func (s *Store) Client(kind Kind, name string) *tls.Config {
	if s == nil {
		return nil
	}

	c := s.clientConfig(func(chain []*x509.Certificate, opts x509.VerifyOptions) error {
		if _, err := verify(chain, opts); err != nil {
			return err
		}
		if !identifies(chain[0], kind, name) {
			return fmt.Errorf("the server's certificate has the DNS names %q: want %s",
				chain[0].DNSNames, kind.dnsName(cmp.Or(name, "*")))
		}
		return nil
	})

	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &s.current.Load().own.certificate, nil
	}
	return c
}

// HostClient returns a configuration for connecting to an arbitrary server by host name or IP
// address. It trusts the system roots and, unless s is nil, the CAs in ca.crt. host is sent as the
// SNI name, but a certificate for any of the aliases is also accepted. If the server asks for a
// client certificate, we present backend.crt, if there is one.
func (s *Store) HostClient(host string, aliases ...string) *tls.Config {
	if s == nil {
		s = &Store{now: time.Now}
		s.current.Store(&snapshot{cas: new(authorities)})
	}

	c := s.clientConfig(func(chain []*x509.Certificate, opts x509.VerifyOptions) error {
		opts.DNSName = host
		for _, alias := range aliases {
			if chain[0].VerifyHostname(alias) == nil {
				opts.DNSName = alias
			}
		}

		_, err := verify(chain, opts)
		if err == nil {
			return nil
		}

		// Fall back to the system roots.
		opts.Roots = nil
		if _, err := verify(chain, opts); err == nil {
			return nil
		}

		if errors.As(err, new(x509.UnknownAuthorityError)) {
			return fmt.Errorf("%w; add its CA to ca.crt in the certs directory, or to the system trust store", err)
		}
		return err
	})
	c.ServerName = host
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &s.current.Load().backend.certificate, nil
	}
	return c
}

// HealthClient is like HostClient, but presents health.crt instead if there is one.
func (s *Store) HealthClient(host string, aliases ...string) *tls.Config {
	c := s.HostClient(host, aliases...)
	fallback := c.GetClientCertificate
	c.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		if s != nil {
			if health := &s.current.Load().health.certificate; health.Leaf != nil {
				return health, nil
			}
		}
		return fallback(request)
	}
	return c
}

// A verifyFunc verifies a peer's certificate chain using the roots and time in opts.
type verifyFunc func(chain []*x509.Certificate, opts x509.VerifyOptions) error

// verifyClient verifies a client certificate in the same way as package tls.
func verifyClient(chain []*x509.Certificate, opts x509.VerifyOptions) error {
	opts.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	_, err := verify(chain, opts)
	return err
}

// clientConfig returns a configuration that verifies the server by calling check with the CAs that
// are loaded at the time of the handshake.
func (s *Store) clientConfig(check verifyFunc) *tls.Config {
	c := &tls.Config{Time: s.now, InsecureSkipVerify: true, VerifyConnection: func(cs tls.ConnectionState) error {
		opts := x509.VerifyOptions{Roots: s.current.Load().cas.roots, CurrentTime: s.now()}
		if err := check(cs.PeerCertificates, opts); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: cs.PeerCertificates, Err: err}
		}
		return nil
	}}

	// Package tls only calls GetConfigForClient on the server side. For clients, our Dial calls it
	// instead.
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		perConn := c.Clone()
		perConn.VerifyConnection = s.track(hello.Conn, s.current.Load().cas, check, c.VerifyConnection)
		return perConn, nil
	}
	return c
}

// verify returns the valid paths from chain[0] to opts.Roots, or to the system roots if that is
// nil. The rest of the chain is used as intermediates.
func verify(chain []*x509.Certificate, opts x509.VerifyOptions) ([][]*x509.Certificate, error) {
	opts.Intermediates = x509.NewCertPool()
	for _, c := range chain[1:] {
		opts.Intermediates.AddCert(c)
	}
	return chain[0].Verify(opts)
}

// A connection records the certificates presented by the peer of an open connection.
type connection struct {
	raw      net.Conn
	chain    []*x509.Certificate
	check    verifyFunc
	verified *authorities // the CAs that chain was last verified against
}

// track returns a VerifyConnection callback for a tls.Config that is dedicated to raw. The callback
// runs verifyConn and then registers the connection for closeUntrusted.
//
// The Store only holds a weak reference to the record, which is kept alive by the tls.Config. It is
// therefore garbage collected along with the connection, no matter how the connection is closed.
func (s *Store) track(
	raw net.Conn, cas *authorities, check verifyFunc, verifyConn func(tls.ConnectionState) error,
) func(tls.ConnectionState) error {
	c := &connection{raw: raw, check: check, verified: cas}
	return func(cs tls.ConnectionState) error {
		if err := verifyConn(cs); err != nil || len(cs.PeerCertificates) == 0 {
			return err
		}

		c.chain = cs.PeerCertificates
		key := weak.Make(c)
		s.connections.Store(key, nil)
		runtime.AddCleanup(c, s.connections.Delete, any(key))
		return nil
	}
}

// closeUntrusted re-verifies every peer that has not yet been checked against cas, and disconnects
// those that fail.
func (s *Store) closeUntrusted(cas *authorities) {
	for key := range s.connections.Range {
		c := key.(weak.Pointer[connection]).Value()
		if c == nil || c.verified == cas {
			continue
		}

		c.verified = cas
		err := c.check(c.chain, x509.VerifyOptions{Roots: cas.roots, CurrentTime: s.now()})
		if err != nil && c.raw.Close() == nil {
			s.log.Info("closed a connection because ca.crt no longer trusts the peer",
				zap.Stringer("remote", c.raw.RemoteAddr()), zap.Error(err))
		}
	}
}

// Authorities returns the contents of the loaded ca.crt, which lets callers detect changes. The
// result must not be modified.
func (s *Store) Authorities() []byte {
	if s == nil {
		return nil
	}
	return s.current.Load().cas.pemData
}
