package httpapi

import (
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/access"
	"github.com/dengine/dengine/internal/connlimit"
	"github.com/dengine/dengine/internal/httpserver"
	"github.com/dengine/dengine/node"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Health returns the handler of the health port of a node. Balancers find the leader with it, and operators read state and metrics.
// log may be nil. Health panics if n is nil.
func Health(n *node.Node, log *zap.Logger) *healthcheck.Handler { return health(n, log) }

// health does the same as Health, with more metrics.
func health(n *node.Node, log *zap.Logger, more ...prometheus.Collector) *healthcheck.Handler {
	if n == nil {
		panic(noNode)
	}
	if log == nil {
		log = zap.NewNop()
	}
	security := access.OfNode(n)
	return &healthcheck.Handler{
		MaxWaiting: max(1, connlimit.ForOthers(connlimit.Files())/2),
		Source:     n,
		Done:       n.Done(),
		Extra: map[string]http.Handler{
			healthcheck.PathStatus:  page(func(query url.Values) any { return status(n, query) }),
			healthcheck.PathMembers: page(func(url.Values) any { return n.Members() }),
			healthcheck.PathMetrics: httpserver.Metrics(log, append(more, n, security)...),
		},
	}
}

// status returns the response to /status. With ?hash=true, it includes a hash, for which it reads the whole state. With
// ?connect=true, it includes the nodes to which this one cannot connect, which takes up to a connect timeout.
func status(n *node.Node, query url.Values) node.Status {
	s := n.Status()
	if want, _ := strconv.ParseBool(query.Get("hash")); want {
		s.StateHash, s.Applied = n.StateHash()
	}
	if want, _ := strconv.ParseBool(query.Get("connect")); want {
		s.Unreachable = n.Unreachable()
	}
	return s
}

// page returns the handler of a path that responds with JSON.
func page(of func(query url.Values) any) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", jsonType)
		_, _ = w.Write(indented(of(r.URL.Query()))) // fails only if the client has disconnected
	})
}

// indented returns JSON that is easy to read.
func indented(v any) []byte {
	body, err := json.MarshalIndent(v, "", "  ")
	if err != nil { // plain fields always marshal
		panic(err)
	}
	return append(body, '\n')
}
