package server

import (
	"net/http"
	"net/url"
	"strconv"
	"sync"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/dengine/dengine/node/internal/memlimit"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// healthHandler returns the handler for the health port, which balancers use to find the leader and
// operators use to read status and metrics.
func healthHandler(n *engine.Node, log *zap.Logger, metrics prometheus.Collector) *healthcheck.Handler {
	return &healthcheck.Handler{
		MaxWaiting: max(1, memlimit.OtherConns(n.Config().MemoryBytes)/2),
		Source:     n.Group,
		Done:       n.Done(),
		Extra: map[string]http.Handler{
			healthcheck.PathStatus:  jsonHandler(func(query url.Values) any { return status(n, query) }),
			healthcheck.PathMembers: membersHandler(n),
			healthcheck.PathMetrics: httpserver.Metrics(log, metrics),
		},
	}
}

// membersHandler serves one request at a time, because this port needs no token and each request takes
// a connection to every other member.
func membersHandler(n *engine.Node) http.Handler {
	var mu sync.Mutex
	return jsonHandler(func(url.Values) any {
		mu.Lock()
		defer mu.Unlock()
		return n.Group.RollCall()
	})
}

// status builds the /status response. Two expensive parts are only included on request:
//
//   - hash=true adds a hash of the state, which requires reading all of it. index=N selects the log
//     index to hash at.
//   - connect=true lists the nodes that this one cannot reach, which can take as long as the
//     connect timeout.
func status(n *engine.Node, query url.Values) engine.Status {
	s := n.Status()
	if requested, _ := strconv.ParseBool(query.Get("hash")); requested {
		if index, err := strconv.ParseUint(query.Get("index"), 10, 64); err == nil {
			s.StateHash, s.Applied = n.StateHashAt(index)
		} else {
			s.StateHash, s.Applied = n.StateHash()
		}
	}
	if requested, _ := strconv.ParseBool(query.Get("connect")); requested {
		s.Unreachable = n.Group.Unreachable()
	}
	return s
}

// jsonHandler returns a handler that responds with the result of content, encoded as JSON.
func jsonHandler(content func(query url.Values) any) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		body := httpapi.IndentedJSON(content(r.URL.Query()))
		_, _ = w.Write(body) // fails only if the client has disconnected
	})
}
