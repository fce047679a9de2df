package launcher_test

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/test/harness"
)

func TestHAProxyServesWritesAfterFailover(t *testing.T) {
	t.Parallel()
	haproxy, err := harness.LookPath("haproxy")
	if err != nil {
		harness.Skip(t, err)
	}

	c := startCluster(t, func(cfg *launcher.Config) { cfg.Balancer = "haproxy" })
	s := c.status()
	if s.Balancer.Kind != "haproxy" {
		t.Errorf("balancer kind = %q, want haproxy", s.Balancer.Kind)
	}

	file := filepath.Join(s.Dir, "haproxy.cfg")
	if out, err := exec.Command(haproxy, "-c", "-f", file).CombinedOutput(); err != nil {
		t.Errorf("haproxy rejected the configuration: %v\n%s", err, out)
	} else if bytes.Contains(out, []byte("WARNING")) {
		t.Errorf("haproxy warned about the configuration:\n%s", out)
	}

	c.do("kill", "leader")
	harness.Until(t, "a write succeeds after a failover", func() bool {
		resp, err := http.Post("http://"+s.Balancer.HTTP+"/kv", "application/json", strings.NewReader(`{"key":"a","value":"b"}`))
		if err != nil {
			return false
		}
		resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})

	// Once HAProxy stops trying the dead node, it passes on the outcome of the first attempt.
	// checkDeniedRetryIsInDoubt in test/e2e covers retries.
	harness.Until(t, "a batch reports that its rejected write was not applied", func() bool {
		resp, err := harness.Do(http.DefaultClient, "POST", "http://"+s.Balancer.HTTP+"/kv/batch", `{"writes":[{}]}`)
		return err == nil && resp.Header.Get("Dengine-Outcome") == "not-applied"
	})

	c.do("restart", "lb")
	c.cancel()
	if err := c.wait(); err != nil {
		t.Error(err)
	}
	wantCleanedUp(t, c.cfg, pids(s))
}

// HAProxy sends writes to any node that it has not checked yet, even one that is no longer running.
func TestPlainHAProxyHasFoundLeaderWhenClusterIsReady(t *testing.T) {
	t.Parallel()
	if _, err := harness.LookPath("haproxy"); err != nil {
		harness.Skip(t, err)
	}

	c := startCluster(t, func(cfg *launcher.Config) {
		cfg.Balancer = "haproxy-plain"
		cfg.NodeArgs = []string{"--heartbeat-timeout=2s"} // keep the leader on a busy machine
	})
	s := c.status()

	for range s.Nodes {
		resp, err := harness.Do(http.DefaultClient, "PUT", "http://"+s.Balancer.HTTP+"/kv/a", "x")
		if err != nil {
			t.Fatal(err)
		}
		if got := resp.Header.Get("Dengine-Node"); got != s.Leader {
			t.Errorf("write was routed to %q (status %d), want leader %s", got, resp.Status, s.Leader)
		}
	}
}

func TestClusterRunsWithoutBalancer(t *testing.T) {
	t.Parallel()
	c := startCluster(t, func(cfg *launcher.Config) { cfg.Balancer, cfg.LBBin = "none", "" })
	if s := c.waitForLeader(); s.Balancer != nil {
		t.Errorf("balancer status = %+v, want nil when the balancer is disabled", s.Balancer)
	}
	c.wantRejected("kill", "lb", `unknown process "lb"`)
}

// Clients only connect through the balancer, so status and wait must fail while it is unavailable.
func TestStatusAndWaitCommandsFailIfBalancerIsDown(t *testing.T) {
	t.Parallel()
	c := startCluster(t, func(cfg *launcher.Config) { cfg.Nodes = 1 })
	wantUnavailable := func(reason string) {
		t.Helper()
		var out bytes.Buffer
		err := launcher.Status(t.Context(), c.cfg, &out)
		if !errors.Is(err, launcher.ErrNoWrites) {
			t.Errorf("Status with an unavailable balancer = %v, want ErrNoWrites", err)
		}
		wantContains(t, "output of Status", out.String(), reason)
		if launcher.Wait(t.Context(), c.cfg, io.Discard, 200*time.Millisecond) == nil {
			t.Errorf("Wait succeeded although the balancer is unavailable (%s)", reason)
		}
	}

	c.do("kill", "lb")
	wantUnavailable("its state is killed")
	c.do("start", "lb")

	balancer := c.status().Balancer
	_ = syscall.Kill(balancer.PID, syscall.SIGSTOP) // pause it without telling the launcher
	harness.Until(t, "the balancer is paused", func() bool { return process.IsStopped(balancer.PID) })
	wantUnavailable("did not respond")
	_ = syscall.Kill(balancer.PID, syscall.SIGCONT)
	if err := launcher.Wait(t.Context(), c.cfg, io.Discard, testTimeout); err != nil {
		t.Errorf("Wait after resuming the balancer: %v", err)
	}

	resp, err := http.Post("http://"+balancer.Admin+"/drain", "", nil)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	wantUnavailable("draining")
}
