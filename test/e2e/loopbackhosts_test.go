package e2e

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/test/harness"
)

// checkHost checks whether a GET for url is served under the given name.
func checkHost(c *harness.Cluster, url, host string, wantServed bool, headers ...string) {
	c.T.Helper()
	resp := c.Do(http.MethodGet, "http://"+url, "", append(headers, "Host: "+host)...)
	if wantServed && resp.Status != http.StatusOK {
		c.T.Errorf("%s as %s: got %d %s, want 200", url, host, resp.Status, resp.Body)
	}
	if !wantServed && !strings.Contains(resp.Body, "host_not_allowed") {
		c.T.Errorf("%s as %s: got %d %.100s, want host_not_allowed", url, host, resp.Status, resp.Body)
	}
}

// A web page that points its name at 127.0.0.1 must not reach keys or admin endpoints.
func TestLoopbackPortsRejectOtherNamesByDefault(t *testing.T) {
	t.Parallel()
	adminAddr := harness.FreePorts(t, 1)[0]
	c := harness.Start(t, harness.Options{Nodes: 1, Bank: true, NodeArgs: []string{"--kv-api", "--admin-listen", adminAddr}})
	n := c.Nodes[0]

	for _, url := range []string{n.HTTP + "/kv?prefix=a", c.LB.HTTP + "/kv?prefix=a", adminAddr + admin.PathMembers, c.LB.Health + "/status"} {
		for _, host := range []string{"localhost:1", "app.localhost", "192.0.2.1", "[::1]:1"} {
			checkHost(c, url, host, true)
		}
		checkHost(c, url, "page.example", false)
		checkHost(c, url, "localhost.page.example", false)
	}
	checkHost(c, n.HTTP+"/kv/a", "page.example", false)

	for _, url := range []string{n.HTTP + "/primary", n.Health + "/primary", c.LB.Health + "/readyz"} {
		checkHost(c, url, "upstream", true)
	}
	if resp := c.Do(http.MethodPut, "http://"+c.LB.HTTP+"/tx/a", "1", "Host: shop.example"); resp.Status != http.StatusOK {
		t.Errorf("a service's route as shop.example: got %d %s, want 200", resp.Status, resp.Body)
	}
}

func TestLoopbackPortsWithTokensAcceptAnyName(t *testing.T) {
	t.Parallel()
	ops, token := opsToken(t)
	file := filepath.Join(t.TempDir(), "tokens")
	saveTokens(t, file, ops+"- - read: write: admin\n")
	args := []string{"--tokens", file}
	c := harness.Start(t, harness.Options{Nodes: 1, NodeArgs: args, LBArgs: args})

	checkHost(c, c.LB.HTTP+"/kv?prefix=a", "db.example", true, token)
}

// The node accepts more names than the balancer here, so each rejection shows who made it.
func TestBalancerChecksHostItself(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 1, NodeArgs: []string{"--allowed-hosts", "a.example,b.example,c.example"}})
	url := c.LB.HTTP + "/kv?prefix=a"
	checkHost(c, url, "a.example", false)

	c.LB.Stop()
	c.LB.StartWith("--allowed-hosts", "a.example, b.example")
	c.WaitReady()
	harness.WaitForPort(t, "the balancer", c.LB.HTTP)
	checkHost(c, url, "a.example", true)
	checkHost(c, url, "b.example", true)
	checkHost(c, url, "c.example", false)
}
