// Package certs loads, verifies and issues TLS certificates for nodes and balancers. Each is
// identified by a DNS name in its certificate, such as n1.node.dengine, rather than by its address,
// so a host can move without needing a new certificate.
//
// # Reloading
//
// access.Security.Watch calls Store.Reload every 4 seconds; handshakes read an immutable snapshot.
//
// An unusable file never replaces a working one. ca.crt and the program's own key pair are swapped
// in together. public.crt, health.crt and backend.crt are each reloaded separately, so that a
// mistake in one does not delay the removal of a CA.
//
// Removing a CA also affects open connections. Each handshake records its socket, the peer's
// certificates and the version of ca.crt. Reload re-verifies every peer that was verified against a
// different version, which covers handshakes that overlapped the change. Health checks do not use
// Dial, so the balancer restarts them when Store.Authorities changes.
//
// Expiry alone does not close connections. Operators are warned well in advance, and a cluster
// whose renewal is overdue should keep serving for as long as it can.
//
// A key that other users can read is rejected, unless it is on a read-only volume such as a
// Kubernetes Secret. systemd's ProtectSystem also makes /etc read-only, but --check still rejects
// such a key when run from a shell.
package certs

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
)

// Kind is the type of peer that a certificate identifies. It doubles as the base name of the
// certificate file.
type Kind string

// The kinds of peer. Other covers everything but nodes and balancers, such as CLI commands,
// browsers and the balancer's clients.
const (
	Other    Kind = ""
	Node     Kind = "node"
	Balancer Kind = "lb"
)

// dnsName returns the DNS name that identifies the named node or balancer in a certificate.
func (k Kind) dnsName(name string) string { return name + "." + string(k) + ".dengine" }

// Names lists the nodes or balancers that a certificate is valid for. Several nodes can share a
// certificate that contains all their names or the wildcard "*".
type Names []string

// Contains reports whether the certificate is valid for name. It does not use host name matching,
// because member names can contain characters that are not allowed in host names.
func (n Names) Contains(name string) bool {
	return slices.Contains(n, name) || slices.Contains(n, "*")
}

// String returns the names as a comma-separated list.
func (n Names) String() string { return strings.Join(n, ", ") }

// Identify returns the kind and names of a connection's peer. The connection must use a
// configuration obtained from a Store. The kind is Other if cs is nil (as for a plaintext
// connection) or if the peer did not present a node or balancer certificate.
func Identify(cs *tls.ConnectionState) (Kind, Names) {
	if cs == nil || len(cs.PeerCertificates) == 0 {
		return Other, nil
	}
	return identity(cs.PeerCertificates[0])
}

// identity returns the kind and names that c is valid for. A certificate that has both node and
// balancer names is treated as neither, since balancers must not have access to the Raft ports.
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

// identifies reports whether c is valid for the given kind and name. An empty name matches any
// name.
func identifies(c *x509.Certificate, kind Kind, name string) bool {
	k, names := identity(c)
	return k == kind && (name == "" || names.Contains(name))
}
