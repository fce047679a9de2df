package e2e

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// A proxyConfig describes a sample configuration for a third-party proxy.
type proxyConfig struct {
	failover.Frontend

	// tuned is true if the proxy reports a write's outcome in its own error responses, retries
	// reads and sends all other methods to the leader. The plain configuration does none of these.
	tuned bool

	// retriesWrites is true if the proxy adds an Idempotency-Key to writes and retries every
	// request, so that clients see no failures.
	retriesWrites bool

	// closesClients is true if the proxy hangs up on the client without responding when a node
	// drops a request, unless it was the first request on the connection. HAProxy 2.6 goes by the
	// client's connection, and 3.4 by the node's. This cannot be turned off.
	closesClients bool
}

var proxyConfigs = []proxyConfig{
	{
		Frontend: failover.Frontend{
			Name: "haproxy-plain", Program: "haproxy", ConfigFile: "testdata/haproxy.cfg",
			Args: []string{"-f", "FILE"},
		},
		closesClients: true,
	},
	{
		Frontend: failover.Frontend{
			Name: "haproxy-best", Program: "haproxy", ConfigFile: "deploy/proxies/haproxy.cfg",
			Args: []string{"-f", "FILE"},
		},
		retriesWrites: true,
	},
	{
		Frontend: failover.Frontend{
			Name: "nginx", Program: "nginx", ConfigFile: "deploy/proxies/nginx.conf",
			Args: []string{"-e", "stderr", "-p", "DIR", "-c", "FILE"},
		},
		tuned: true,
	},
	{
		Frontend: failover.Frontend{
			Name: "caddy", Program: "caddy", ConfigFile: "deploy/proxies/Caddyfile",
			Args: []string{"run", "--adapter", "caddyfile", "--config", "FILE"},
		},
		tuned: true,
	},
	{
		Frontend: failover.Frontend{
			Name: "envoy", Program: "envoy", ConfigFile: "deploy/proxies/envoy.yaml",
			Args: []string{"-c", "FILE", "--disable-hot-restart", "--concurrency", "1"},
		},
		tuned: true,
	},
}

// skipIfMissing skips the test unless the proxy is installed.
func (pc proxyConfig) skipIfMissing(t *testing.T) {
	t.Helper()
	if _, err := harness.LookPath(pc.Program); err != nil {
		harness.Skip(t, pc.Program, "is not in PATH; .ci/install installs every proxy except Envoy")
	}
}

const (
	repoRoot = "../.."
	testdata = repoRoot + "/testdata"
)

// readRepoFile returns the contents of a file, given its path from the repository root.
func readRepoFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(repoRoot, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// Run each sample configuration and verify the claims that docs/guides/proxies.md makes about it.
func TestThirdPartyProxiesWorkAsDocumented(t *testing.T) {
	t.Parallel()
	for _, proxy := range proxyConfigs {
		t.Run(proxy.Name, func(t *testing.T) {
			t.Parallel()
			proxy.skipIfMissing(t)
			if proxy.retriesWrites {
				t.Run("writes are only retried with an idempotency key", func(t *testing.T) { checkWritesRetriedSafely(t, proxy) })
				t.Run("our clients' reads need no idempotency key", func(t *testing.T) { checkClientReadsNeedNoKey(t, proxy) })
				t.Run("a client's own idempotency key is kept", func(t *testing.T) { checkClientKeyIsKept(t, proxy) })
				t.Run("a denied retry is not reported as not applied", func(t *testing.T) { checkDeniedRetryIsInDoubt(t, proxy) })
				t.Run("a retried route's error has an unknown outcome", func(t *testing.T) { checkRetriedRouteErrorIsInDoubt(t, proxy) })
				t.Run("/primary is hidden behind another frontend", func(t *testing.T) { checkOwnFrontendHidesMembers(t, proxy) })
				t.Run("a write to an unlisted route is sent once", func(t *testing.T) { checkUnlistedRouteRunsOnce(t, proxy) })
				t.Run("an application's 400 is kept", func(t *testing.T) { checkBadRequestIsKept(t, proxy) })
			} else {
				t.Run("writes are sent once", func(t *testing.T) { checkWritesNotRetried(t, proxy) })
			}
			if proxy.Program == "haproxy" {
				t.Run("an abandoned write is dropped", func(t *testing.T) { checkAbandonedWriteNotRetried(t, proxy) })
			}

			// Keep the leader stable until checkFailover, and validate the Host header as
			// dengine-up's nodes do.
			args := slices.Concat(stableLeaderArgs, []string{"--allowed-hosts", "localhost"})
			c := harness.Start(t, harness.Options{NoLB: true, NodeArgs: args})
			frontend := proxy.Start(t, c, repoRoot)

			checkWriteAndRead(c, frontend)
			checkReadsAreBalanced(c, frontend)
			checkPassthrough(c, frontend)
			checkBinaryFormPasses(c, frontend)
			checkWatchPasses(t, c, frontend)
			checkTLSUpgradeIgnored(c, frontend)
			if proxy.tuned {
				checkUnknownMethodGoesToLeader(c, frontend)
			}
			checkFailover(c, proxy, frontend)
		})
	}
}

// checkOwnFrontendHidesMembers verifies that HAProxy blocks /primary even if a user's own frontend
// sends requests to our backend.
func checkOwnFrontendHidesMembers(t *testing.T, proxy proxyConfig) {
	t.Helper()
	own, dir := harness.FreePorts(t, 1)[0], t.TempDir()
	text := readRepoFile(t, proxy.ConfigFile) + "\nfrontend own\n bind " + own + "\n default_backend nodes\n"
	proxy.ConfigFile = "own.cfg"
	if err := os.WriteFile(filepath.Join(dir, proxy.ConfigFile), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	c := harness.Prepare(t, harness.Options{NoLB: true}) // only used to allocate ports
	startFakeNodes(t, c)
	proxy.Start(t, c, dir)
	harness.WaitForPort(t, "the user's frontend", own)

	if resp := c.Do(http.MethodGet, "http://"+own+"/primary", ""); resp.Status != http.StatusNotFound {
		t.Errorf("status = %d, want 404", resp.Status)
	}
}

// Some servers, such as Hono, reject a request that has no Host.
func TestPlainHAProxySendsHostWithChecks(t *testing.T) {
	t.Parallel()
	proxy := proxyNamed(t, "haproxy-plain")

	c := harness.Prepare(t, harness.Options{NoLB: true}) // only used to allocate ports
	hosts := make(chan string, 1)
	serve(t, c.Nodes[0].Health, func(_ http.ResponseWriter, r *http.Request) {
		select {
		case hosts <- r.Host:
		default:
		}
	})
	proxy.Start(t, c, repoRoot)

	if got := harness.Receive(t, "a health check", hosts); got != "localhost" {
		t.Errorf("Host = %q, want localhost", got)
	}
}

// Three nodes started from the config files in testdata must elect a leader and replicate a write.
func TestSampleConfigsProduceWorkingCluster(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := harness.Prepare(t, harness.Options{NoLB: true}) // only used for its ports and HTTP client
	for _, p := range c.Nodes {
		text, err := os.ReadFile(filepath.Join(testdata, p.Name+".toml"))
		if err != nil {
			t.Fatal(err)
		}
		file := filepath.Join(dir, p.Name+".toml")
		if err := os.WriteFile(file, failover.WithPorts(text, c, p.HTTP), 0o600); err != nil {
			t.Fatal(err)
		}
		harness.StartProcess(t, dir, filepath.Join(harness.Programs(t), "dengine-node"), []string{"--config", file})
	}
	create := exec.CommandContext(t.Context(), filepath.Join(harness.Programs(t), "dengine-node"), "init", "--at", filepath.Join(dir, "tutorial-data/n1"))
	if out, err := create.CombinedOutput(); err != nil {
		t.Fatalf("init: %v: %s", err, out)
	}

	harness.Eventually(t, "one primary and two replicas", func() error {
		got := map[string]int{}
		for _, p := range c.Nodes {
			for _, path := range []string{"/primary", "/replica"} {
				resp, err := c.Try(http.MethodGet, "http://"+p.Health+path, "")
				if err != nil {
					return err
				}
				got[fmt.Sprintf("%s %d", path, resp.Status)]++
			}
		}

		want := map[string]int{"/primary 200": 1, "/primary 503": 2, "/replica 200": 2, "/replica 503": 1}
		if diff := cmp.Diff(want, got); diff != "" {
			return fmt.Errorf("health check results (-want +got):\n%s", diff)
		}
		return nil
	})

	harness.Eventually(t, "a node to accept a write", func() error {
		var last harness.Response
		for _, p := range c.Nodes { // any node will do, since followers forward writes
			if last = c.Do(http.MethodPut, "http://"+p.HTTP+"/kv/username", "alice"); last.Status == http.StatusOK {
				return nil
			}
		}
		return fmt.Errorf("last response: %+v", last)
	})

	for _, p := range c.Nodes {
		waitForResponse(c, http.MethodGet, "http://"+p.HTTP+"/kv/username", "", http.StatusOK, `{"value":"alice"}`)
		if _, err := os.Stat(filepath.Join(dir, "tutorial-data", p.Name)); err != nil {
			t.Errorf("%s did not create its configured data directory: %v", p.Name, err)
		}
	}
}

// waitForResponse retries a request until it returns the given status and, if want is not empty,
// that body. Retries are needed because a newly started proxy may not have found the leader yet,
// and followers can lag by a few milliseconds.
func waitForResponse(c *harness.Cluster, method, url, body string, status int, want string) {
	c.T.Helper()
	harness.Eventually(c.T, fmt.Sprintf("%s %s to return %d %s", method, url, status, want), func() error {
		resp, err := c.Try(method, url, body)
		if err != nil {
			return err
		}
		if err := matchStatus(resp, status); err != nil {
			return err
		}
		if got := strings.TrimSpace(resp.Body); want != "" && got != want {
			return fmt.Errorf("body = %q, want %q", got, want)
		}
		return nil
	})
}

func checkWriteAndRead(c *harness.Cluster, frontend string) {
	c.T.Helper()
	const key = "/kv/username"
	waitForResponse(c, http.MethodPost, "http://"+frontend+"/kv", `{"key":"username","value":"alice"}`, http.StatusOK, "{}")

	addrs := []string{frontend}
	for _, p := range c.Nodes {
		addrs = append(addrs, p.HTTP)
	}
	for _, addr := range addrs {
		waitForResponse(c, http.MethodGet, "http://"+addr+key, "", http.StatusOK, `{"value":"alice"}`)
	}

	waitForResponse(c, http.MethodDelete, "http://"+frontend+key, "", http.StatusOK, "{}")
	for _, addr := range addrs {
		waitForResponse(c, http.MethodGet, "http://"+addr+key, "", http.StatusNotFound, "")
	}
}

// checkReadsAreBalanced verifies that the proxy spreads reads across all nodes.
func checkReadsAreBalanced(c *harness.Cluster, frontend string) {
	c.T.Helper()
	seen := map[string]bool{}
	harness.Eventually(c.T, "reads from n1, n2 and n3", func() error {
		resp, err := c.Try(http.MethodGet, "http://"+frontend+"/kv/nothing", "")
		if err != nil {
			return err
		}
		seen[resp.Header.Get("Dengine-Node")] = true
		if !seen["n1"] || !seen["n2"] || !seen["n3"] {
			return fmt.Errorf("only got responses from %v", seen)
		}
		return nil
	})
}

// checkPassthrough verifies that the proxy forwards a maximum-size value intact and does not
// normalise keys that look like paths.
func checkPassthrough(c *harness.Cluster, frontend string) {
	c.T.Helper()
	const path = "/kv/a%2Fb%20c//d/./../e%3F%25"
	value := strings.Repeat("0123456789abcdef", 1<<16) // 1 MiB
	leader := c.Leader().HTTP

	for _, addrs := range [][2]string{{frontend, leader}, {leader, frontend}} { // write to one address and read from the other
		value = addrs[0] + value[len(addrs[0]):]
		waitForResponse(c, http.MethodPut, "http://"+addrs[0]+path, value, http.StatusOK, "{}")
		harness.Eventually(c.T, "the value at "+addrs[1], func() error {
			resp, err := c.Try(http.MethodGet, "http://"+addrs[1]+path, "", "Accept: application/octet-stream")
			if err != nil {
				return err
			}
			if err := matchStatus(resp, http.StatusOK); err != nil {
				return err
			}
			if resp.Body != value {
				return fmt.Errorf("the %d bytes read differ from the %d bytes written", len(resp.Body), len(value))
			}
			return nil
		})
	}
}

// checkTLSUpgradeIgnored verifies that the proxy serves a read with the upgrade headers sent by
// Apache HttpClient 5.4.
func checkTLSUpgradeIgnored(c *harness.Cluster, frontend string) {
	c.T.Helper()
	resp := c.Do(http.MethodGet, "http://"+frontend+"/kv/nothing", "", "Connection: Upgrade", "Upgrade: TLS/1.2")
	if resp.Status != http.StatusNotFound {
		c.T.Errorf("read with a TLS Upgrade header: status = %d, want 404", resp.Status)
	}
}

// checkUnknownMethodGoesToLeader verifies that the proxy treats PATCH, which the nodes do not
// support, as a write.
func checkUnknownMethodGoesToLeader(c *harness.Cluster, frontend string) {
	c.T.Helper()
	leader := c.Leader()
	for range 6 { // enough for round robin to hit a follower
		resp := c.Do(http.MethodPatch, "http://"+frontend+"/kv/x", "x")
		if resp.Status != http.StatusMethodNotAllowed {
			c.T.Errorf("PATCH: status = %d, want 405", resp.Status)
		}
		if got := resp.Header.Get("Dengine-Node"); got != leader.Name {
			c.T.Errorf("PATCH was routed to %q, want leader %s", got, leader.Name)
		}
	}
}

// checkFailover kills the leader under load and verifies that writes resume and that every node
// applied each acknowledged write exactly once. With a tuned proxy, reads must never fail and every
// error must report the write's outcome.
func checkFailover(c *harness.Cluster, proxy proxyConfig, frontend string) {
	c.T.Helper()
	w := startLoad(c, frontend, 1)
	w.waitForWrites(20)

	leader := c.Leader()
	leader.Kill()
	w.waitForWrites(20)
	leader.Start()
	c.WaitReady()
	w.waitForWrites(20)

	w.checkWrites()
	stats := w.Total()
	if proxy.retriesWrites && stats.Errors > 0 {
		c.T.Errorf("requests failed: %v", stats.Reasons)
	}

	if !proxy.tuned {
		return
	}
	if stats.Unknown > 2*numWriters {
		c.T.Errorf("%d writes had an unknown outcome, want at most %d", stats.Unknown, 2*numWriters)
	}
	for reason := range stats.Reasons {
		if strings.HasPrefix(reason, "read: ") {
			c.T.Errorf("a read failed: %s", reason)
		}
		if !unknownOutcomeRE.MatchString(reason) && !notAppliedRE.MatchString(reason) {
			c.T.Errorf("the error for a failed write does not say whether it was applied: %s", reason)
		}
	}
}
