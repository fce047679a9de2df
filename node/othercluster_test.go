package node_test

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
)

// openCluster starts a cluster with a /name route that responds with the given name. If name is
// empty, no routes are registered.
func openCluster(t *testing.T, size int, name string) []node.Member {
	t.Helper()
	members := make([]node.Member, size)
	for i := range members {
		ports := harness.FreePorts(t, 3)
		members[i] = node.Member{ID: fmt.Sprint("n", i+1), Raft: ports[0], HTTP: ports[1], Health: ports[2]}
	}

	for _, m := range members {
		n, err := node.Open(node.Config{ID: m.ID, DataDir: t.TempDir(), InitialCluster: members, InitialClusterState: "new", KVAPI: true}, func(n *node.Node) {
			if name != "" {
				n.Handle("/name", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					fmt.Fprint(w, name, r.Header.Get("Dengine-Cluster"))
				}))
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
	}

	harness.Until(t, "the cluster to accept a write", func() bool {
		resp, err := harness.Do(http.DefaultClient, "PUT", "http://"+members[0].HTTP+"/kv/name", name)
		return err == nil && resp.Status == http.StatusOK
	})
	return members
}

// A node from another cluster takes over a follower's HTTP address before the health checks notice.
// The balancer's clients must still only see responses from their own cluster.
func TestClientsNeverSeeResponsesFromAnotherCluster(t *testing.T) {
	t.Parallel()
	for _, other := range []string{"other", ""} {
		members := openCluster(t, 3, "own")
		otherNode := openCluster(t, 1, other)[0]
		var follower int
		harness.Until(t, "a follower", func() bool {
			follower = slices.IndexFunc(members, func(m node.Member) bool {
				return send(t, "GET", "http://"+m.Health+"/replica").Status == http.StatusOK
			})
			return follower >= 0
		})

		members[follower].HTTP = otherNode.HTTP
		lbURL := startBalancer(t, members...)

		for _, path := range []string{"/kv/name?raw", "/name"} {
			before := rejectionMetrics(t, otherNode)
			harness.Until(t, "the other cluster to reject a request", func() bool {
				if resp := send(t, "GET", lbURL+path); resp.Status != http.StatusOK || resp.Body != "own" {
					t.Fatalf("GET %s = %d %q, want 200 \"own\"", path, resp.Status, resp.Body)
				}
				return rejectionMetrics(t, otherNode) != before
			})
		}
	}
}

// rejectionMetrics returns the lines of the node's metrics that count rejected requests.
func rejectionMetrics(t *testing.T, m node.Member) string {
	t.Helper()
	metrics := send(t, "GET", "http://"+m.Health+"/metrics").Body
	return strings.Join(regexp.MustCompile(`.*"5(03|xx)".*`).FindAllString(metrics, -1), "\n")
}

// A request addressed to another cluster is not executed, and the response reports it as not
// applied.
func TestRequestForAnotherClusterIsRejected(t *testing.T) {
	t.Parallel()
	m := openCluster(t, 1, "own")[0]

	for _, request := range []string{
		"GET /kv/name", "DELETE /kv/name", "GET /name", "POST /name", "POST /dengine/session", "GET /dengine/unknown",
	} {
		method, path, _ := strings.Cut(request, " ")
		resp := send(t, method, "http://"+m.HTTP+path, "Dengine-Cluster: 0123")
		wantStatus(t, request, resp, http.StatusServiceUnavailable)
		wantHeader(t, request, resp, "Dengine-Outcome", "not-applied")
		wantHeader(t, request, resp, "Dengine-Index", "0")
	}

	wantBody(t, "GET after the rejected DELETE", send(t, "GET", "http://"+m.HTTP+"/kv/name?raw"), "own")
}
