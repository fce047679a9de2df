// Package certs loads, verifies and issues TLS certificates for nodes and balancers. Each is
// identified by a DNS name in its certificate, such as n1.node.dengine, rather than by its address,
// so a host can move without needing a new certificate. DESIGN.md explains how files are reloaded.
package certs

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
)

// Kind is the kind of program that a certificate identifies. It is also the name of the
// certificate's file, without ".crt".
type Kind string

// The kinds of programs. Other is any other program or person: a command, a browser, or a client of
// the balancer.
const (
	Other    Kind = ""
	Node     Kind = "node"
	Balancer Kind = "lb"
)

// dnsName returns the DNS name in the certificate of a node or balancer.
func (k Kind) dnsName(name string) string { return name + "." + string(k) + ".dengine" }

// Names has the names of the programs that a certificate is for. Several nodes can share a
// certificate that has all their names, or the wildcard "*".
type Names []string

// Include reports whether the certificate is valid for the program with this name. Names are not
// compared as host names, because names of members may have characters that host names may not have.
func (n Names) Include(name string) bool {
	return slices.Contains(n, name) || slices.Contains(n, "*")
}

// String returns the names for a message.
func (n Names) String() string { return strings.Join(n, ", ") }

// Identify returns the kind and the names of the program at the other end of a connection, which
// must have been made with a configuration from a Store. The kind is Other if cs is nil, as for a
// connection without TLS, if the program sent no certificate, or if its certificate is not for a
// node or balancer.
func Identify(cs *tls.ConnectionState) (Kind, Names) {
	if cs == nil || len(cs.PeerCertificates) == 0 {
		return Other, nil
	}
	return identity(cs.PeerCertificates[0])
}

// identity returns the programs that a certificate is for. A certificate with the names of a node
// and of a balancer identifies neither, because a balancer must not reach the Raft ports.
func identity(c *x509.Certificate) (kind Kind, names Names) {
	for _, dns := range c.DNSNames {
		for _, k := range []Kind{Node, Balancer} {
			name, ok := strings.CutSuffix(dns, k.dnsName(""))
			if !ok || name == "" {
				continue
			}
			if kind != Other && kind != k {
				return Other, nil
			}
			kind = k
			names = append(names, name)
		}
	}
	return kind, names
}

// isFor reports whether a certificate is for a program of this kind with this name, or with any
// name if name is "".
func isFor(c *x509.Certificate, kind Kind, name string) bool {
	k, names := identity(c)
	return k == kind && (name == "" || names.Include(name))
}
