package engine

import (
	"cmp"
	"context"
	"fmt"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/internal/security/certs"
)

// Security returns the node's certificates and client tokens.
func (n *Node) Security() *access.Security { return n.security }

// ForOwner returns a handle to n for the owner of its data directory, who can already read all of the
// data. It keeps working if the cluster requires tokens and the node has none, whereas n then fails
// every read and write with consensus.ErrOutOfService.
func (n *Node) ForOwner() *Node { return &Node{core: n.core, isOwner: true} }

// checkTokens is like consensus.Group.CheckTokens, but exempts the owner. Call it after waiting for the
// state that is to be read.
func (n *Node) checkTokens() error {
	if n.isOwner {
		return nil
	}
	return n.Group.CheckTokens()
}

// awaitTokenCheck is like consensus.Group.AwaitTokenCheck, but exempts the owner. Call it before a write
// that has not waited for the state.
func (n *Node) awaitTokenCheck(ctx context.Context) error {
	if n.isOwner {
		return nil
	}
	return n.Group.AwaitTokenCheck(ctx)
}

// CheckSecurity loads the certificates and tokens, and returns an error if they are unusable.
// Otherwise, it returns the warnings that would appear in the node's Status. httpListen is the
// address of the HTTP API.
func (c Config) CheckSecurity(httpListen string) (warnings []string, err error) {
	return access.Check(c.securitySettings(httpListen))
}

// securitySettings returns the settings for package access. httpListen is empty for a running node,
// where the address is supplied later.
func (c Config) securitySettings(httpListen string) access.Settings {
	return access.Settings{
		Certs:             c.Certs,
		TLS:               c.TLS,
		Tokens:            c.Tokens,
		StaticTokens:      c.StaticTokens,
		NoInsecureWarning: c.NoInsecureWarning,
		Kind:              certs.Node,
		Name:              c.Name,
		ExtraWarnings:     plaintextWarnings,
		// The health port is omitted because it is read-only and does not expose any keys.
		Ports: func(s *access.Security) []access.Port {
			return []access.Port{
				{Setting: "http-listen", Addr: cmp.Or(s.API.Listen, httpListen), RequiresAuth: s.Tokens.Required()},
				{Setting: "admin-listen", Addr: c.AdminListen, RequiresAuth: s.Tokens.Required()},
				{Setting: "raft-listen", Addr: c.RaftListen, RequiresAuth: true},
			}
		},
	}
}

// plaintextWarnings returns a warning if the node has certificates but still accepts plaintext
// connections.
func plaintextWarnings(s *access.Security) []string {
	if s.TLS != certs.Both {
		return nil
	}

	plain := uint64(0)
	if s.API.PlaintextConns != nil {
		plain = s.API.PlaintextConns()
	}
	return []string{fmt.Sprintf("tls is both, which does not protect against attackers on the network "+
		"(plaintext connections to the HTTP API since startup: %d); "+
		"update the clients that still use http://, then set tls to on", plain)}
}
