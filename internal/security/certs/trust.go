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

// The cipher suites for TLS 1.2 and the key exchanges are those of Mozilla's "intermediate"
// configuration (https://wiki.mozilla.org/Security/Server_Side_TLS). Go's defaults also have suites
// with CBC.
var (
	suites = []uint16{
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	}
	curves = []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256, tls.CurveP384}
)

// Server returns the configuration for a port of this program. Clients may send a certificate, and
// Identify returns whose it is. A client whose certificate is not from a CA in ca.crt is refused.
func (s *Store) Server() *tls.Config {
	if s == nil {
		return nil
	}
	return &tls.Config{Time: s.now, GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		l := s.current.Load()
		if s.isPublicOnly {
			return s.server(l.public), nil
		}
		c := s.server(l.own)
		c.ClientAuth = tls.VerifyClientCertIfGiven
		c.ClientCAs = l.cas.roots
		c.VerifyConnection = s.track(hello.Conn, l.cas, checkClient, func(tls.ConnectionState) error { return nil })
		return c, nil
	}}
}

// Public returns the configuration for the port of the balancer's clients, which gets public.crt if
// that file exists. It asks for no client certificate, because browsers would then ask their users
// for one.
func (s *Store) Public() *tls.Config {
	if s == nil {
		return nil
	}
	return &tls.Config{Time: s.now, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		l := s.current.Load()
		if l.public.certificate.Leaf != nil {
			return s.server(l.public), nil
		}
		return s.server(l.own), nil
	}}
}

func (s *Store) server(p pair) *tls.Config {
	return &tls.Config{
		Time:             s.now,
		NextProtos:       []string{"http/1.1"},
		Certificates:     []tls.Certificate{p.certificate},
		CipherSuites:     suites,
		CurvePreferences: curves,
	}
}

// Client returns the configuration for connections to a node or a balancer with this name, or with
// any name if it is "". The address of the server does not matter. The certificate of this program
// is sent, if it has one.
func (s *Store) Client(kind Kind, name string) *tls.Config {
	if s == nil {
		return nil
	}
	c := s.client(func(chain []*x509.Certificate, opts x509.VerifyOptions) error {
		_, err := verify(chain, opts)
		if err == nil && !isFor(chain[0], kind, name) {
			return fmt.Errorf("the server's certificate has the DNS names %q: want %s", chain[0].DNSNames, kind.dnsName(cmp.Or(name, "*")))
		}
		return err
	})
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &s.current.Load().own.certificate, nil
	}
	return c
}

// HostClient returns the configuration for connections to any server with this host name or IP
// address. Its certificate must be from a CA in ca.crt or from one of the system's CAs. If s is nil,
// only the system's CAs count. The server is asked for host (SNI), but its certificate may be for
// one of the aliases instead.
func (s *Store) HostClient(host string, aliases ...string) *tls.Config {
	if s == nil {
		s = &Store{now: time.Now}
		s.current.Store(&loaded{cas: new(authorities)})
	}
	c := s.client(func(chain []*x509.Certificate, opts x509.VerifyOptions) error {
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
	return c
}

// checker returns an error unless the certificates of a peer are valid. opts has the CAs and the
// time.
type checker func(chain []*x509.Certificate, opts x509.VerifyOptions) error

// checkClient is the check that package tls makes of a client's certificate.
func checkClient(chain []*x509.Certificate, opts x509.VerifyOptions) error {
	opts.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	_, err := verify(chain, opts)
	return err
}

// client returns a configuration that leaves the verification of the server to check, with the CAs
// that are in ca.crt at that time.
func (s *Store) client(check checker) *tls.Config {
	c := &tls.Config{Time: s.now, InsecureSkipVerify: true, VerifyConnection: func(cs tls.ConnectionState) error {
		if err := check(cs.PeerCertificates, x509.VerifyOptions{Roots: s.current.Load().cas.roots, CurrentTime: s.now()}); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: cs.PeerCertificates, Err: err}
		}
		return nil
	}}
	// Package tls calls GetConfigForClient only in servers, so Dial calls it for a client.
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		one := c.Clone()
		one.VerifyConnection = s.track(hello.Conn, s.current.Load().cas, check, c.VerifyConnection)
		return one, nil
	}
	return c
}

// verify returns the paths from the first certificate of chain to opts.Roots, or to the system's CAs
// if it is nil. The other certificates are intermediate ones.
func verify(chain []*x509.Certificate, opts x509.VerifyOptions) ([][]*x509.Certificate, error) {
	opts.Intermediates = x509.NewCertPool()
	for _, c := range chain[1:] {
		opts.Intermediates.AddCert(c)
	}
	return chain[0].Verify(opts)
}

// connection is an open connection whose peer has sent a certificate.
type connection struct {
	raw      net.Conn
	chain    []*x509.Certificate
	check    checker
	verified *authorities // the CAs of the last check
}

// track returns the VerifyConnection of a configuration that is only for the connection raw. The
// result calls first, and then notes the connection for closeUntrusted.
//
// Only that configuration keeps the note alive. So the Store forgets a connection when its owner
// does, however the owner closes it.
func (s *Store) track(raw net.Conn, cas *authorities, check checker, first func(tls.ConnectionState) error) func(tls.ConnectionState) error {
	c := &connection{raw: raw, check: check, verified: cas}
	return func(cs tls.ConnectionState) error {
		if err := first(cs); err != nil || len(cs.PeerCertificates) == 0 {
			return err
		}
		c.chain = cs.PeerCertificates
		key := weak.Make(c)
		s.connections.Store(key, nil)
		runtime.AddCleanup(c, s.connections.Delete, any(key))
		return nil
	}
}

// closeUntrusted verifies the peers again that were verified with CAs other than cas, and closes
// the connections of those that fail.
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

// Authorities returns the content of the ca.crt in use, so that a caller can notice a change. The
// caller must not change the result.
func (s *Store) Authorities() []byte {
	if s == nil {
		return nil
	}
	return s.current.Load().cas.text
}
