package node

import (
	"fmt"
	"net"
	"slices"

	"github.com/dengine/dengine/internal/access"
	"github.com/dengine/dengine/internal/certs"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/valyala/fasthttp"
)

func init() {
	access.OfNode = func(n any) *access.Security { return &n.(*Node).security } // see access.OfNode
}

// openSecurity reads the certificates and the tokens.
func openSecurity(n *Node) (err error) {
	if n.security, err = access.OpenSecurity(n.cfg.Certs, n.cfg.TLS, n.cfg.Tokens, certs.Node, clock.Now, n.log); err != nil {
		return err
	}
	n.tasks.Go(func() { n.security.Watch(n.ctx) })
	return nil
}

const openToStrangers = "connections are not encrypted, and every host that reaches the ports of this node can read and write all keys: " +
	"create certificates with dengine-node certs, or let a firewall protect the ports and set insecure"

// isOpenToStrangers reports whether other hosts can use a port of the node without TLS. The health port does not count: it changes
// nothing and shows no keys, and accepts plain connections also with certificates.
func isOpenToStrangers(n *Node) bool {
	return n.security.Certs == nil && !n.cfg.Insecure && slices.ContainsFunc([]string{n.cfg.RaftListen, n.cfg.AdminListen, n.security.API.Listen}, func(addr string) bool {
		return addr != "" && !input.IsLoopback(addr)
	})
}

// warnings returns what an operator should change.
func warnings(n *Node) (out []string) {
	if isOpenToStrangers(n) {
		out = append(out, openToStrangers)
	}
	if n.security.TLS == certs.Both {
		plain := uint64(0)
		if n.security.API.Plain != nil {
			plain = n.security.API.Plain()
		}
		out = append(out, fmt.Sprintf("tls is both, which does not protect against attackers on the network. The number of plain connections to the HTTP API since the start is %d: "+
			"change the clients that still use http://, and then set tls to on", plain))
	}
	if err := n.security.Certs.Expiring(); err != nil {
		out = append(out, err.Error())
	}
	return out
}

// onlyAdmins returns a handler that rejects clients without the right admin. Clients of the socket in the data directory need no
// token, because only the owner of the directory can connect to it.
func onlyAdmins(tokens *access.Tokens, next fasthttp.RequestHandler) fasthttp.RequestHandler {
	return func(ctx *fasthttp.RequestCtx) {
		if _, isSocket := ctx.LocalAddr().(*net.UnixAddr); !isSocket {
			if p := tokens.CheckAdmin(ctx.Request.Header.Peek("Authorization")); p != nil {
				p.Write(ctx)
				return
			}
		}
		next(ctx)
	}
}
