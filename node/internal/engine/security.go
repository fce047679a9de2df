package engine

import (
	"cmp"
	"fmt"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/internal/security/certs"
)

// Security returns the certificates of the node, and the tokens of its clients.
func (n *Node) Security() *access.Security { return n.security }

// CheckSecurity reads the certificates and the tokens. It returns an error if a node could not use
// them, and otherwise the warnings of the node's Status. httpListen is the address of the HTTP API.
func (c Config) CheckSecurity(httpListen string) (warnings []string, err error) {
	return access.Check(c.securitySettings(httpListen))
}

// securitySettings returns the settings for package access. A running node learns httpListen later.
func (c Config) securitySettings(httpListen string) access.Settings {
	return access.Settings{
		Certs:             c.Certs,
		TLS:               c.TLS,
		Tokens:            c.Tokens,
		NoInsecureWarning: c.NoInsecureWarning,
		Kind:              certs.Node,
		Name:              c.ID,
		Others:            plaintextWarnings,
		// The health port does not count: it changes nothing and shows no keys.
		Ports: func(s *access.Security) []access.Port {
			return []access.Port{
				{Setting: "http-listen", Addr: cmp.Or(s.API.Listen, httpListen), IsGuarded: s.Tokens.AreRequired()},
				{Setting: "admin-listen", Addr: c.AdminListen, IsGuarded: s.Tokens.AreRequired()},
				{Setting: "raft-listen", Addr: c.RaftListen, IsGuarded: true},
			}
		},
	}
}

// plaintextWarnings returns a warning if the node accepts plain connections although it has
// certificates.
func plaintextWarnings(s *access.Security) []string {
	if s.TLS != certs.Both {
		return nil
	}
	plain := uint64(0)
	if s.API.Plain != nil {
		plain = s.API.Plain()
	}
	return []string{fmt.Sprintf("tls is both, which does not protect against attackers on the network. "+
		"Plaintext connections to the HTTP API since startup: %d. Update the clients that still use http://, then set tls to on", plain)}
}
