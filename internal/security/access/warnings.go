package access

import (
	"net"
	"slices"
	"strings"

	"github.com/dengine/dengine/internal/security/certs"
)

// Port describes a port on which clients can read keys or make changes.
type Port struct {
	Setting string // name of the setting that configures the address
	Addr    string // empty if the port is disabled
	// RequiresAuth is true if a client that connects over TLS must also present a token or a node
	// certificate.
	RequiresAuth bool
}

// Warnings returns the issues that need an operator's attention. See SplitWarning for their
// format.
func (s *Security) Warnings() []string {
	out := s.Problems()
	if err := s.Servers.Expiring(); err != nil {
		out = append(out, strings.Split(err.Error(), "\n")...)
	}
	return out
}

// SplitWarning splits a warning from /status into the problem and its fix. Warnings have the form
// "problem; fix", like our error messages, and the problem must not contain that separator. A warning
// about an unusable file has a fix only if the underlying error suggests one.
func SplitWarning(warning string) (problem, fix string) {
	problem, fix, _ = strings.Cut(warning, "; ")
	return problem, fix
}

// Problems is like Warnings but omits the renewal reminders from certs.Store.Expiring.
func (s *Security) Problems() (out []string) {
	if err := *s.certsErr.Load(); err != nil {
		for line := range strings.SplitSeq(err.Error(), "\n") {
			out = append(out, "a file is unusable, so its previous contents stay in use until it is fixed: "+line)
		}
	}
	if err := *s.tokensErr.Load(); err != nil {
		out = append(out, "only tokens on valid lines of a readable file are accepted, and the next start may fail: "+err.Error())
	}

	var exposed, unauthenticated []string
	for _, port := range s.settings.Ports(s) {
		if s.settings.NoInsecureWarning || port.Addr == "" || IsLoopback(port.Addr) {
			continue
		}
		exposed = append(exposed, port.Setting)
		if !port.RequiresAuth {
			unauthenticated = append(unauthenticated, port.Setting)
		}
	}

	const orFirewall = ", or protect the ports with a firewall and set no-insecure-warning"
	if s.TLS == certs.Off && len(exposed) > 0 {
		out = append(out, "connections are not encrypted, and other hosts can reach "+strings.Join(exposed, " and ")+
			"; create certificates with dengine-node certs"+orFirewall)
	}
	if len(unauthenticated) > 0 {
		out = append(out, "clients on other hosts do not need a token at "+strings.Join(unauthenticated, " and ")+
			"; set tokens on nodes and balancers, "+
			"without granting anonymous requests admin or write access to all keys"+orFirewall)
	}
	return append(out, s.settings.ExtraWarnings(s)...)
}

// LogProblems logs each result of Problems that it has not logged before. Call it after the listen
// addresses are known, and never concurrently.
func (s *Security) LogProblems() {
	for _, problem := range s.Problems() {
		if !slices.Contains(s.logged, problem) {
			s.log.Warn(problem)
			s.logged = append(s.logged, problem)
		}
	}
}

// IsLoopback reports whether a listen address is only reachable from this host.
func IsLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
