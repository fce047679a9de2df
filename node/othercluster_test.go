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
		n, err := node.Open(node.Config{ID: m.ID, DataDir: t.TempDir(), InitialCluster: members, KVAPI: true}, func(n *node.Node) {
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
		a, err := harness.Ask(http.DefaultClient, "PUT", "http://"+members[0].HTTP+"/kv/name", name)
		return err == nil && a.Status == http.StatusOK
	})
	return members
}

// A node from another cluster takes over a follower's HTTP address before the health checks notice.
// The balancer's clients must still only see responses from their own cluster.
func TestOtherClusterBetweenHealthChecks(t *testing.T) {
	t.Parallel()
	for _, other := range []string{"other", ""} {
		members := openCluster(t, 3, "own")
		stranger := openCluster(t, 1, other)[0]
		var follower int
		harness.Until(t, "a follower", func() bool {
			follower = slices.IndexFunc(members, func(m node.Member) bool {
				return ask(t, "GET", "http://"+m.Health+"/replica").Status == http.StatusOK
			})
			return follower >= 0
		})

		members[follower].HTTP = stranger.HTTP
		front := startBalancer(t, members...)

		for _, path := range []string{"/kv/name?raw", "/name"} {
			before := refusals(t, stranger)
			harness.Until(t, "the other cluster to reject a request", func() bool {
				if a := ask(t, "GET", front+path); a.Status != http.StatusOK || a.Body != "own" {
					t.Fatalf("GET %s = %d %q, want 200 \"own\"", path, a.Status, a.Body)
				}
				return refusals(t, stranger) != before
			})
		}
	}
}

// rejectionMetrics returns the lines of the node's metrics that count rejected requests.
func refusals(t *testing.T, m node.Member) string {
	t.Helper()
	metrics := ask(t, "GET", "http://"+m.Health+"/metrics").Body
	return strings.Join(regexp.MustCompile(`.*"5(03|xx)".*`).FindAllString(metrics, -1), "\n")
}

// A request addressed to another cluster is not executed, and the response reports it as not
// applied.
func TestRequestForAnotherCluster(t *testing.T) {
	t.Parallel()
	m := openCluster(t, 1, "own")[0]

	for _, request := range []string{
		"GET /kv/name", "DELETE /kv/name", "GET /name", "POST /name", "POST /dengine/session", "GET /dengine/unknown",
	} {
		method, path, _ := strings.Cut(request, " ")
		a := ask(t, method, "http://"+m.HTTP+path, "Dengine-Cluster: 0123")
		wantStatus(t, request, a, http.StatusServiceUnavailable)
		wantHeader(t, request, a, "Dengine-Outcome", "not-applied")
		wantHeader(t, request, a, "Dengine-Index", "0")
	}

	wantBody(t, "GET after the rejected DELETE", ask(t, "GET", "http://"+m.HTTP+"/kv/name?raw"), "own")
}
