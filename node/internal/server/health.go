package server

import (
	"net/http"
	"net/url"
	"strconv"
	"sync/atomic"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/dengine/dengine/node/internal/memlimit"
	"github.com/dengine/dengine/node/internal/syncs"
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
			healthcheck.PathMembers: membersHandler(n.Group.RollCall),
			healthcheck.PathMetrics: httpserver.Metrics(log, metrics),
		},
	}
}

// membersHandler runs one roll call at a time, because this port needs no token and each call takes a
// connection to every other member. The requests that arrive during one call share the next, so no backlog
// builds up, and no answer is older than its request.
func membersHandler(rollCall func() healthcheck.Membership) http.Handler {
	var (
		mu      syncs.Mutex
		started atomic.Uint64 // number of roll calls
		latest  healthcheck.Membership
	)
	return jsonHandler(func(url.Values) any {
		before := started.Load()
		mu.Lock()
		defer mu.Unlock()

		if started.CompareAndSwap(before, before+1) {
			latest = rollCall()
		}
		return latest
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
