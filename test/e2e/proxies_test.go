package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// A proxyConfig describes a sample configuration for a third-party proxy.
type sample struct {
	failover.Front

	// tuned is true if the proxy reports a write's outcome in its own error responses, retries
	// reads and sends all other methods to the leader. The plain configuration does none of these.
	isTuned bool

	// retriesWrites is true if the proxy adds an Idempotency-Key to writes and retries every
	// request, so that clients see no failures.
	repeatsWrites bool

	// closesClients is true if the proxy hangs up on the client without responding when a node
	// drops a request, unless it was the first request on the connection. This cannot be turned off
	// in HAProxy.
	closesClients bool

	// hidesMembers is true if the proxy blocks /primary, which lists the members' addresses.
	hidesMembers bool
}

var samples = []sample{
	{
		Front: failover.Front{
			Name: "haproxy-plain", Program: "haproxy", File: "testdata/haproxy.cfg",
			Run: []string{"-f", "FILE"},
		},
		closesClients: true,
	},
	{
		Front: failover.Front{
			Name: "haproxy-best", Program: "haproxy", File: "deploy/proxies/haproxy.cfg",
			Run: []string{"-f", "FILE"},
		},
		repeatsWrites: true,
		hidesMembers:  true,
	},
	{
		Front: failover.Front{
			Name: "nginx", Program: "nginx", File: "deploy/proxies/nginx.conf",
			Run: []string{"-e", "stderr", "-p", "DIR", "-c", "FILE"},
		},
		isTuned: true,
	},
	{
		Front: failover.Front{
			Name: "caddy", Program: "caddy", File: "deploy/proxies/Caddyfile",
			Run: []string{"run", "--adapter", "caddyfile", "--config", "FILE"},
		},
		isTuned: true,
	},
	{
		Front: failover.Front{
			Name: "envoy", Program: "envoy", File: "deploy/proxies/envoy.yaml",
			Run: []string{"-c", "FILE", "--disable-hot-restart", "--concurrency", "1"},
		},
		isTuned: true,
	},
}

// skipIfMissing skips the test unless the proxy is installed.
func (s sample) skipIfMissing(t *testing.T) {
	t.Helper()
	if _, err := harness.Find(s.Program); err != nil {
		harness.Skip(t, s.Program, "is not in PATH; .ci/install installs every proxy except Envoy")
	}
}

const (
	repository = "../.."
	testdata   = repository + "/testdata"
)

// Run each sample configuration and verify the claims that docs/guides/balancers.md makes about it.
func TestProxies(t *testing.T) {
	t.Parallel()
	for _, s := range samples {
		t.Run(s.Name, func(t *testing.T) {
			t.Parallel()
			s.skipIfMissing(t)
			if s.repeatsWrites {
				t.Run("writes are only retried with an idempotency key", func(t *testing.T) { repeatsWritesSafely(t, s) })
			} else {
				t.Run("writes are sent once", func(t *testing.T) { sendsWritesOnce(t, s) })
			}

			// Keep the leader stable until checkFailover, and validate the Host header as
			// dengine-up's nodes do.
			args := slices.Concat(patient, []string{"--allowed-hosts", "localhost"})
			c := harness.Start(t, harness.Options{NoLB: true, NodeArgs: args})
			front := s.Start(t, c, repository)

			writeAndRead(c, front)
			everyNodeReads(c, front)
			passesUnchanged(c, front)
			ignoresTLSUpgrade(c, front)
			if s.hidesMembers {
				becomes(c, http.MethodGet, "http://"+front+"/primary", "", http.StatusNotFound, "")
			}
			if s.isTuned {
				otherMethodsGoToLeader(c, front)
			}
			failsOver(c, s, front)
		})
	}
}

// Three nodes started from the config files in testdata must elect a leader and replicate a write.
func TestNodeFilesStart(t *testing.T) {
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
		harness.Foreign(t, dir, filepath.Join(harness.Programs(t), "dengine-node"), []string{"--config", file})
	}

	harness.Eventually(t, "one primary and two replicas", func() error {
		got := map[string]int{}
		for _, p := range c.Nodes {
			for _, path := range []string{"/primary", "/replica"} {
				a, err := c.Try(http.MethodGet, "http://"+p.Health+path, "")
				if err != nil {
					return err
				}
				got[fmt.Sprintf("%s %d", path, a.Status)]++
			}
		}

		want := map[string]int{"/primary 200": 1, "/primary 503": 2, "/replica 200": 2, "/replica 503": 1}
		if diff := cmp.Diff(want, got); diff != "" {
			return fmt.Errorf("health check results (-want +got):\n%s", diff)
		}
		return nil
	})

	harness.Eventually(t, "a node to accept a write", func() error {
		var last harness.Answer
		for _, p := range c.Nodes { // only the leader will accept it
			if last = c.Do(http.MethodPut, "http://"+p.HTTP+"/kv/username", "alice"); last.Status == http.StatusOK {
				return nil
			}
		}
		return fmt.Errorf("last response: %+v", last)
	})

	for _, p := range c.Nodes {
		becomes(c, http.MethodGet, "http://"+p.HTTP+"/kv/username", "", http.StatusOK, `{"value":"alice"}`)
		if _, err := os.Stat(filepath.Join(dir, "data", p.Name)); err != nil {
			t.Errorf("%s did not create its configured data directory: %v", p.Name, err)
		}
	}
}

// waitForResponse retries a request until it returns the given status and, if want is not empty,
// that body. Retries are needed because a newly started proxy may not have found the leader yet,
// and followers can lag by a few milliseconds.
func becomes(c *harness.Cluster, method, url, body string, status int, want string) {
	c.T.Helper()
	harness.Eventually(c.T, fmt.Sprintf("%s %s to return %d %s", method, url, status, want), func() error {
		a, err := c.Try(method, url, body)
		if err != nil {
			return err
		}
		if err := matchStatus(a, status); err != nil {
			return err
		}
		if got := strings.TrimSpace(a.Body); want != "" && got != want {
			return fmt.Errorf("body = %q, want %q", got, want)
		}
		return nil
	})
}

func writeAndRead(c *harness.Cluster, front string) {
	c.T.Helper()
	const key = "/kv/username"
	becomes(c, http.MethodPost, "http://"+front+"/kv", `{"key":"username","value":"alice"}`, http.StatusOK, "{}")

	at := []string{front}
	for _, p := range c.Nodes {
		at = append(at, p.HTTP)
	}
	for _, addr := range at {
		becomes(c, http.MethodGet, "http://"+addr+key, "", http.StatusOK, `{"value":"alice"}`)
	}

	becomes(c, http.MethodDelete, "http://"+front+key, "", http.StatusOK, "{}")
	for _, addr := range at {
		becomes(c, http.MethodGet, "http://"+addr+key, "", http.StatusNotFound, "")
	}
}

// checkReadsAreBalanced verifies that the proxy spreads reads across all nodes.
func everyNodeReads(c *harness.Cluster, front string) {
	c.T.Helper()
	seen := map[string]bool{}
	harness.Eventually(c.T, "reads from n1, n2 and n3", func() error {
		a, err := c.Try(http.MethodGet, "http://"+front+"/kv/nothing", "")
		if err != nil {
			return err
		}
		seen[a.Header.Get("Dengine-Node")] = true
		if !seen["n1"] || !seen["n2"] || !seen["n3"] {
			return fmt.Errorf("only got responses from %v", seen)
		}
		return nil
	})
}

// checkPassthrough verifies that the proxy forwards a maximum-size value intact and does not
// normalise keys that look like paths.
func passesUnchanged(c *harness.Cluster, front string) {
	c.T.Helper()
	const path = "/kv/a%2Fb%20c//d/./../e%3F%25"
	value := strings.Repeat("0123456789abcdef", 1<<16) // 1 MiB
	leader := c.Leader().HTTP

	for _, way := range [][2]string{{front, leader}, {leader, front}} { // write to one address and read from the other
		value = way[0] + value[len(way[0]):]
		becomes(c, http.MethodPut, "http://"+way[0]+path, value, http.StatusOK, "{}")
		harness.Eventually(c.T, "the value at "+way[1], func() error {
			a, err := c.Try(http.MethodGet, "http://"+way[1]+path, "", "Accept: application/octet-stream")
			if err != nil {
				return err
			}
			if err := matchStatus(a, http.StatusOK); err != nil {
				return err
			}
			if a.Body != value {
				return fmt.Errorf("the %d bytes read differ from the %d bytes written", len(a.Body), len(value))
			}
			return nil
		})
	}
}

// checkTLSUpgradeIgnored verifies that the proxy serves a read with the upgrade headers sent by
// Apache HttpClient 5.4.
func ignoresTLSUpgrade(c *harness.Cluster, front string) {
	c.T.Helper()
	a := c.Do(http.MethodGet, "http://"+front+"/kv/nothing", "", "Connection: Upgrade", "Upgrade: TLS/1.2")
	if a.Status != http.StatusNotFound {
		c.T.Errorf("a read that offers a TLS upgrade: status = %d, want 404", a.Status)
	}
}

// checkUnknownMethodGoesToLeader verifies that the proxy treats PATCH, which the nodes do not
// support, as a write.
func otherMethodsGoToLeader(c *harness.Cluster, front string) {
	c.T.Helper()
	leader := c.Leader()
	for range 6 { // enough for round robin to hit a follower
		a := c.Do(http.MethodPatch, "http://"+front+"/kv/x", "x")
		if a.Status != http.StatusMethodNotAllowed {
			c.T.Errorf("PATCH: status = %d, want 405", a.Status)
		}
		if got := a.Header.Get("Dengine-Node"); got != leader.Name {
			c.T.Errorf("PATCH was routed to %q, want leader %s", got, leader.Name)
		}
	}
}

// checkFailover kills the leader under load and verifies that writes resume and that every node
// applied each acknowledged write exactly once. With a tuned proxy, reads must never fail and every
// error must report the write's outcome.
func failsOver(c *harness.Cluster, s sample, front string) {
	c.T.Helper()
	l := startLoad(c, front, 1)
	l.progress(20)

	leader := c.Leader()
	leader.Kill()
	l.progress(20)
	leader.Start()
	c.WaitReady()
	l.progress(20)

	l.checkWrites()
	n := l.Total()
	if s.repeatsWrites && n.Errors > 0 {
		c.T.Errorf("requests failed: %v", n.Reasons)
	}

	if !s.isTuned {
		return
	}
	if n.Unknown > 2*writers {
		c.T.Errorf("%d writes had an unknown outcome, want at most %d", n.Unknown, 2*writers)
	}
	for reason := range n.Reasons {
		if strings.HasPrefix(reason, "read: ") {
			c.T.Errorf("a read failed: %s", reason)
		}
		if !unknownOutcome.MatchString(reason) && !notApplied.MatchString(reason) {
			c.T.Errorf("client error does not report the write's outcome: %s", reason)
		}
	}
}
