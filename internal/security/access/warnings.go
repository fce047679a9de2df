package access

import (
	"net"
	"strings"

	"github.com/dengine/dengine/internal/security/certs"
)

// Port is a port through which a client can read keys or change something.
type Port struct {
	Setting string // that has the address
	Addr    string // empty if the port is closed
	// IsGuarded means that a client with TLS still needs a token, or the certificate of a node.
	IsGuarded bool
}

// Warnings returns what an operator should change. Each warning has the form "problem: details".
func (s *Security) Warnings() []string {
	out := s.Problems()
	if err := s.Servers.Expiring(); err != nil {
		out = append(out, strings.Split(err.Error(), "\n")...)
	}
	return out
}

// Problems returns the Warnings, except those that announce an expiry.
func (s *Security) Problems() (out []string) {
	if err := *s.unusable.Load(); err != nil {
		for line := range strings.SplitSeq(err.Error(), "\n") {
			out = append(out, "a file is unusable, so its previous contents stay in use until it is fixed: "+line)
		}
	}
	var exposed, unguarded []string
	for _, port := range s.settings.Ports(s) {
		if s.settings.NoInsecureWarning || port.Addr == "" || IsLoopback(port.Addr) {
			continue
		}
		exposed = append(exposed, port.Setting)
		if !port.IsGuarded {
			unguarded = append(unguarded, port.Setting)
		}
	}
	const orFirewall = ", or protect the ports with a firewall and set no-insecure-warning"
	if s.TLS == certs.Off && len(exposed) > 0 {
		out = append(out, "connections are not encrypted, and other hosts can reach "+strings.Join(exposed, " and ")+
			"; create certificates with dengine-node certs"+orFirewall)
	}
	if len(unguarded) > 0 {
		out = append(out, "clients on other hosts do not need a token at "+strings.Join(unguarded, " and ")+
			"; set tokens on nodes and balancers, "+
			"without granting anonymous requests admin or write access to all keys"+orFirewall)
	}
	return append(out, s.settings.Others(s)...)
}

// LogProblems logs the Problems. A program calls it once, when it knows its ports.
func (s *Security) LogProblems() {
	for _, problem := range s.Problems() {
		s.log.Warn(problem)
	}
}

// IsLoopback reports whether only this host can connect to a listening address.
func IsLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
