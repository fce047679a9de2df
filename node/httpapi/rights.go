package httpapi

import (
	"net/http"

	"github.com/dengine/dengine/internal/access"
	"github.com/dengine/dengine/internal/certs"
	"github.com/dengine/dengine/internal/http1"
	"github.com/dengine/dengine/internal/httpserver"
)

// read reads what a request asks for, and finds its token. It also checks the right to read a key, because batches answer such
// reads. All other rights are checked when the body is decoded, since it may have the keys.
func (a *api) read(r *request, h *http1.Head) error {
	err := r.read(h)
	if err == nil {
		r.token, err = a.security.Tokens.Find(r.fields[fieldAuthorization])
	}
	if err == nil && r.handling == batchedReads {
		err = r.token.Check(access.Read, r.key)
	}
	return err
}

// needBalancer returns an error unless the client may send writes for other clients: it has the certificate of a balancer or the
// right session. Without TLS and tokens, every client may. If balancers need no certificate, the
// proof that a client has the tokens file is enough.
func (a *api) needBalancer(x *httpserver.Exchange, r *request) error {
	if c := x.Conn(); c != nil {
		if kind, _ := certs.Identify(c.TLS()); kind == certs.Balancer {
			return nil
		}
	}
	if a.security.TLS != certs.On && a.security.Tokens.IsProof(r.fields[fieldAuthorization]) {
		return nil
	}
	if a.security.Tokens == nil && a.security.TLS == certs.On {
		return &http1.Problem{Status: http.StatusForbidden, Code: "forbidden", Message: "only balancers may do this: connect with the certificate of a balancer"}
	}
	return r.token.Check(access.Session, nil)
}

// onlyBalancers returns a function that serves a route for the clients that needBalancer accepts, and refuses all others.
func onlyBalancers(serve func(*api, *httpserver.Exchange, *request) response) func(*api, *httpserver.Exchange, *request) response {
	return func(a *api, x *httpserver.Exchange, r *request) response {
		if err := a.needBalancer(x, r); err != nil {
			return a.refuse(err)
		}
		return serve(a, x, r)
	}
}
