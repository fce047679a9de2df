package httpapi

import (
	"cmp"
	"net/http"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/internal/security/certs"
)

var errKVDisabled = protocol.NewProblem(http.StatusForbidden, "kv_closed",
	"/kv is closed, because the data belongs to this application; to open it, start the nodes with --tokens or --kv-api; "+
		"on a node's host, kv --at DIR works without either")

var errWrongCluster = protocol.NewProblem(http.StatusServiceUnavailable, protocol.CodeOutOfService,
	"this node is not a member of the cluster specified in "+protocol.HeaderCluster+"; use another node")

// checkCluster returns errWrongCluster if the request is addressed to a cluster that this node has
// not joined. It takes precedence over path and token errors, because the other cluster may have
// different routes and tokens.
func (a *API) checkCluster(h *http1.Head) error {
	if id := h.Get(protocol.HeaderCluster); id != nil && string(id) != a.node.Group.Cluster() {
		return errWrongCluster
	}
	return nil
}

// errWrongOrigin is not a 503, which a balancer would take for a fault of the node, or a 412, which
// HAProxy would take for the stored result of a retried write.
var errWrongOrigin = protocol.NewProblem(http.StatusBadRequest, "wrong_origin",
	"this address leads to a different cluster than the one that the client was using; "+
		"correct the client's addresses, or restart it if the cluster was replaced")

// checkOrigin returns errWrongOrigin if the client was using a cluster that is unrelated to this one.
func (a *API) checkOrigin(r *request) error {
	want := r.fields[fieldIfOrigin]
	if len(want) == 0 || string(want) == "*" {
		return nil
	}
	if origin := a.node.Group.Origin(); origin != "" && origin != string(want) {
		return errWrongOrigin
	}
	return nil
}

// parseAndAuthorize parses a request and looks up its token. If the path contains a key, it also
// checks that the client may access it. All other permissions are checked when the body is decoded,
// since the keys may be in there.
func (a *API) parseAndAuthorize(r *request, h *http1.Head) (err error) {
	parseErr := r.parse(h)
	if err := cmp.Or(a.checkCluster(h), a.checkOrigin(r), parseErr); err != nil {
		return err
	}
	if a.kvDisabled && r.route.class != classOther {
		return errKVDisabled
	}

	r.token, err = a.security.Tokens.Find(r.fields[fieldAuthorization])
	switch {
	case err != nil || !r.endpoint.HasKeyInPath():
		return err
	case r.route.class == classWrite:
		return r.token.Check(access.Write, r.key)
	}
	return r.token.Check(access.Read, r.key)
}

// requireBalancer returns an error unless the client may write on behalf of other clients, which
// takes a balancer certificate or the session permission. If certificates are not required, proof
// that the client has the tokens file is also accepted. With neither TLS nor tokens, any client is
// allowed.
func (a *API) requireBalancer(x *httpserver.Exchange, r *request) error {
	if c := x.Conn(); c != nil {
		if kind, _ := certs.Identify(c.TLS()); kind == certs.Balancer {
			return nil
		}
	}
	if a.security.TLS != certs.On && a.security.Tokens.IsProof(r.fields[fieldAuthorization]) {
		return nil
	}

	if a.security.Tokens == nil && a.security.TLS == certs.On {
		return protocol.NewProblem(http.StatusForbidden, "forbidden",
			"only balancers may do this; connect with a balancer certificate")
	}
	return r.token.Check(access.Session, nil)
}

// onlyBalancers wraps serve so that it rejects clients that fail requireBalancer.
func onlyBalancers(serve serveFunc) serveFunc {
	return func(a *API, x *httpserver.Exchange, r *request) Response {
		if err := a.requireBalancer(x, r); err != nil {
			return a.Reject(err)
		}
		return serve(a, x, r)
	}
}
