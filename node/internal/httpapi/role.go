package httpapi

import (
	"net/http"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/node/internal/engine"
)

var roleRoutes = []route{{http.MethodGet, classOther, false, (*API).serveRole, nil, nil}}

// serveRole returns the node's report. A balancer that only knows the address of the API learns the
// health port from it.
func (a *API) serveRole(*httpserver.Exchange, *request) Response {
	return a.succeed(IndentedJSON(a.node.Group.Report()))
}

var probeRoutes = []route{{http.MethodGet, classOther, false, (*API).serveProbe, nil, nil}}

// serveProbe waits as a read does. A balancer learns from it whether the node hangs.
func (a *API) serveProbe(x *httpserver.Exchange, _ *request) Response {
	if _, err := a.awaitState(x, engine.ReadOptions{}); err != nil {
		return a.Fail(err, false)
	}
	return a.succeed(emptyObject)
}
