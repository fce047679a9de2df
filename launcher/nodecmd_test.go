package launcher_test

import (
	"bytes"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/launcher/internal/report"
	"github.com/dengine/dengine/test/harness"
)

// --node-cmd can run an ordinary web application. Signals must reach it even through a wrapper, as
// when npm starts node.
func TestLauncherCanRunOrdinaryWebApplication(t *testing.T) {
	t.Parallel()
	c := startCluster(t, func(cfg *launcher.Config) {
		cfg.Nodes = 2
		cfg.NodeCommand = "LEADER_PATH=/primary sh -c '" + os.Args[0] + " web $PORT & wait'"
	})

	s, err := c.Status(t.Context())
	if err != nil {
		t.Fatalf("Status: %v", err)
	}
	if len(s.Nodes) != 2 {
		t.Fatalf("status lists %d nodes, want 2", len(s.Nodes))
	}
	if s.Leader != "n2" {
		t.Fatalf("status reports leader %q, want n2", s.Leader)
	}
	if !s.AcceptsWrites() {
		t.Fatalf("the cluster is not accepting writes; status: %+v", s)
	}

	// servedBy sends a request to addr and returns the PID of the process that handled it.
	servedBy := func(addr string) int {
		t.Helper()
		resp, err := http.Get("http://" + addr)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		pid, err := strconv.Atoi(string(body))
		if err != nil {
			t.Fatalf("GET %s returned %s with body %q, want a PID", addr, resp.Status, body)
		}
		return pid
	}
	lbAddr, n2PID := s.Balancer.HTTP, servedBy(s.Nodes[1].HTTP)
	if n2PID == s.Nodes[1].PID {
		t.Errorf("n2's application has the same PID as its wrapper (%d), want a separate process", n2PID)
	}

	c.do("kill", "n1")
	for range 4 {
		if pid := servedBy(lbAddr); pid != n2PID {
			t.Errorf("after n1 was killed, a request was served by pid %d, want %d (n2)", pid, n2PID)
		}
	}

	c.do("start", "n1")
	pid := servedBy(s.Nodes[0].HTTP)
	harness.Until(t, "the balancer sends requests to n1 again", func() bool { return servedBy(lbAddr) == pid })

	var out bytes.Buffer
	l := launcher.DefaultLoadConfig()
	wantError(t, "Load without a path", launcher.Load(t.Context(), c.cfg, l, &out), "specify a path to request, such as /")
	l.Path, l.For = "/", time.Second
	if err := launcher.Load(t.Context(), c.cfg, l, &out); err != nil {
		t.Errorf("generating load on /: %v", err)
	}
	wantContains(t, "output of Load", out.String(), "GET: status 404")

	isPaused := func() bool { return process.IsStopped(pid) }
	c.do("pause", "n1")
	harness.Until(t, "the application is paused", isPaused)
	c.do("resume", "n1")
	c.do("stop", "n1")
	if harness.Alive(pid) { // it would still be holding the port
		t.Error("the application is still running after stop")
	}

	c.do("start", "n1")
	c.wantRejected("add", "n3", "add requires dengine nodes", "--nodes")
}

// --primary-path lets both the launcher and the balancer find the leader of a third-party service.
func TestWritesReachLeaderOfThirdPartyService(t *testing.T) {
	t.Parallel()
	c := startCluster(t, func(cfg *launcher.Config) {
		cfg.Nodes = 2
		cfg.NodeCommand = os.Args[0] + " web $PORT"
		cfg.PrimaryPath = "/leads"
	})

	s := c.waitForLeader()
	if s.Leader != "n2" {
		t.Errorf("status reports leader %q, want n2", s.Leader)
	}

	client := noretry.Client{Addr: s.Balancer.HTTP, Timeout: testTimeout}
	defer client.Close()
	for range 4 {
		r, err := client.Do(http.MethodPost, "/", nil)
		if err != nil {
			t.Fatalf("POST /: %v", err)
		}
		if got, want := string(r.Body), strconv.Itoa(s.Nodes[1].PID); got != want {
			t.Errorf("write was served by pid %q, want %q (n2)", got, want)
		}
	}
}

// Our HAProxy configuration relies on followers to forward writes, which only dengine nodes are known
// to do. The plain configuration sends them to the leader.
func TestOnlyPlainHAProxyRunsInFrontOfThirdPartyService(t *testing.T) {
	t.Parallel()
	if _, err := harness.LookPath("haproxy"); err != nil {
		harness.Skip(t, err)
	}
	command := "health={health}; export LEADER_PATH=/primary; " +
		os.Args[0] + " web ${health#*:} & " + os.Args[0] + " web $PORT & wait"

	cfg := newConfig(t)
	cfg.NodeCommand = command
	cfg.Balancer = "haproxy"
	wantError(t, "Run with --lb haproxy", launch(t, cfg).wait(), "only works with dengine nodes", "use --lb dengine")
	wantCleanedUp(t, cfg, nil)

	for _, primaryPath := range []string{"", "/primary"} {
		c := startCluster(t, func(cfg *launcher.Config) {
			cfg.NodeCommand = command
			cfg.Balancer = "haproxy-plain"
			cfg.PrimaryPath = primaryPath
		})
		s := c.status()

		for range s.Nodes {
			resp, err := harness.Do(http.DefaultClient, "PUT", "http://"+s.Balancer.HTTP+"/primary", "")
			if err != nil {
				t.Fatal(err)
			}
			if resp.Status != http.StatusOK { // followers respond with 503
				t.Errorf("primary path %q: status of a write = %d, want 200 from the leader", primaryPath, resp.Status)
			}
		}
	}
}

// If the program does not serve /primary, startup fails immediately instead of waiting for the
// --wait timeout.
func TestStartupFailsFastIfAppHasNoLeaderEndpoint(t *testing.T) {
	t.Parallel()
	cfg := newConfig(t)
	cfg.Nodes = 2
	cfg.NodeCommand = os.Args[0] + " web $PORT"

	err := launch(t, cfg).wait()
	want := "n1 is failing its health check: /primary returned 404: the leader must"
	if err == nil || !strings.HasPrefix(err.Error(), want) {
		t.Errorf("Run = %v, want an error that starts with %q", err, want)
	}
	wantCleanedUp(t, cfg, nil)
}

func TestLeaderEndpointOfDengineNodesCannotBeChanged(t *testing.T) {
	t.Parallel()
	cfg := newConfig(t)
	cfg.Nodes = 1
	cfg.NodeCommand = harness.NodeCommand(t)
	cfg.PrimaryPath = "/primary"

	err := launch(t, cfg).wait()
	if want := "remove --primary-path"; err == nil || !strings.HasSuffix(err.Error(), want) {
		t.Errorf("Run = %v, want an error that ends with %q", err, want)
	}
}

func TestCustomNodesSupportFailoverAndMembershipChanges(t *testing.T) {
	t.Parallel()
	c := startCluster(t, func(cfg *launcher.Config) {
		cfg.NodeCommand = harness.NodeCommand(t)
	})

	l := launcher.DefaultLoadConfig()
	l.For = time.Second
	var out bytes.Buffer
	if err := launcher.Load(t.Context(), c.cfg, l, &out); err != nil {
		t.Errorf("Load: %v", err)
	}
	wantContains(t, "output of Load", out.String(), `"acknowledged":`)

	before := c.leader()
	c.do("kill", "leader")
	wantLeaderChange(t, c.waitForEvent(0, report.EventLeader), before)

	c.do("replace", before)
	c.do("add", "n4")
	c.do("remove", before)
}

// An application that calls node.Main behaves like dengine-node without any placeholders in its
// command.
func TestLauncherConfiguresEmbeddedNodeAutomatically(t *testing.T) {
	t.Parallel()
	command := serviceEnv + "=1 " + os.Args[0] + " -v --greeting hello"
	c := startCluster(t, func(cfg *launcher.Config) {
		cfg.Nodes = 1
		cfg.NodeCommand = command
	})

	s := c.waitForLeader()
	if n := s.Nodes[0]; n.Health == n.HTTP {
		t.Errorf("health checks use the HTTP address %s, want a dedicated port", n.HTTP)
	}

	client := noretry.Client{Addr: s.ClientAddr(), Timeout: testTimeout}
	defer client.Close()
	if r, err := client.Do(http.MethodPost, "/greet", nil); err != nil {
		t.Errorf("POST /greet: %v", err)
	} else if want := "hello true"; string(r.Body) != want {
		t.Errorf("POST /greet returned %q, want %q", r.Body, want)
	}

	l := launcher.DefaultLoadConfig()
	l.For = time.Millisecond
	wantError(t, "Load with /kv disabled", launcher.Load(t.Context(), c.cfg, l, io.Discard), "--node-arg=--kv-api")

	backup := filepath.Join(t.TempDir(), "backup")
	if err := os.WriteFile(backup, []byte(`{"key":"a","value":"b"}`+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c = startCluster(t, func(cfg *launcher.Config) {
		cfg.Nodes = 1
		cfg.NodeCommand = command
		cfg.NodeArgs = []string{"--kv-api"}
		cfg.Restore = backup
	})

	restored := noretry.Client{Addr: c.waitForLeader().ClientAddr(), Timeout: testTimeout}
	defer restored.Close()
	r, err := restored.Do(http.MethodGet, "/kv/a?raw", nil)
	if err != nil {
		t.Fatalf("reading the restored key: %v", err)
	}
	if want := "b"; string(r.Body) != want {
		t.Errorf("restored value = %q, want %q", r.Body, want)
	}
}
