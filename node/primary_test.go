package node_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
)

// A balancer discovers the cluster from a follower's API port, even if a catch-all route serves a
// forged report. The follower's 503s are not counted as errors.
func TestCatchAllRouteDoesNotHideNodesFromBalancer(t *testing.T) {
	t.Parallel()
	members := make([]node.Member, 3)
	for i := range members {
		ports := harness.FreePorts(t, 3)
		members[i] = node.Member{ID: fmt.Sprint("n", i+1), Raft: ports[0], HTTP: ports[1], Health: ports[2]}
	}

	forged := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"id":"x","role":"leader","primary":true,"epoch":"1"}`)
	})
	for _, m := range members {
		n, err := node.Open(node.Config{ID: m.ID, DataDir: t.TempDir(), InitialCluster: members, InitialClusterState: "new", KVAPI: true},
			func(n *node.Node) { n.Handle("/", forged) })
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
	}

	var follower node.Member
	harness.Until(t, "a follower to serve its health report on its API port", func() bool {
		for _, follower = range members {
			resp := send(t, "GET", "http://"+follower.HTTP+"/primary")
			if resp.Status == http.StatusServiceUnavailable && strings.Contains(resp.Body, `"replica": true`) {
				return true
			}
		}
		return false
	})
	for line := range strings.Lines(send(t, "GET", "http://"+follower.Health+"/metrics").Body) {
		if strings.HasPrefix(line, "dengine_node_requests_total") && !strings.HasSuffix(line, " 0\n") {
			t.Errorf("health checks were counted as requests: %s", line)
		}
	}

	lbURL := startBalancer(t, node.Member{HTTP: follower.HTTP})
	wantStatus(t, "write through the balancer", send(t, "PUT", lbURL+"/kv/a"), http.StatusOK)
	wantStatus(t, "/primary through the balancer", send(t, "GET", lbURL+"/primary"), http.StatusNotFound)
}
