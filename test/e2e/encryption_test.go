package e2e

import (
	"net/http"
	"path/filepath"
	"slices"
	"testing"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/test/harness"
)

// Enable and then disable TLS on a live cluster, following docs/operating/security.md. Each step
// restarts the nodes one by one and then the balancer, and clients switch over while both protocols
// are accepted. No write may fail or be lost.
func TestTLSCanBeToggledWithoutDowntime(t *testing.T) {
	t.Parallel()
	c := harness.Prepare(t, harness.Options{NodeArgs: stableLeaderArgs, TLS: true})
	lb, nextTLS := c.LB, c.TLS
	c.TLS = nil // clients start out on plaintext
	lb.KeepPort()
	for _, p := range c.All() {
		p.Setenv() // clear the TLS settings
		p.Start()
	}
	c.WaitReady()
	w := startLoad(c, c.Frontend, 0)

	for _, mode := range []certs.Mode{certs.Both, certs.On, certs.Both, certs.Off} {
		for _, p := range append(slices.Clone(c.Nodes), lb) {
			stopCleanly(t, p)
			prefix := "DENGINE_"
			if p == lb {
				prefix = "DENGINE_LB_"
			}
			p.Setenv(prefix+"CERTS="+filepath.Join(c.Certs, p.Name), prefix+"TLS="+string(mode))
			p.Start()
			c.WaitReady()
			w.waitForWrites(50)

			resp, err := http.Get("http://" + p.HTTP + "/kv/none")
			if err != nil {
				t.Fatal(err)
			}
			_ = resp.Body.Close()
			if rejected := resp.StatusCode == http.StatusBadRequest; rejected != (mode == certs.On) {
				t.Errorf("tls=%s: %s answered a plaintext request with status %d, want 400 if and only if tls=on",
					mode, p.Name, resp.StatusCode)
			}
		}

		switch mode {
		case certs.Both:
			w.checkFailures(0)
			w.checkWrites()
			c.TLS, nextTLS = nextTLS, c.TLS
			w = startLoad(c, c.Frontend, 0)
		case certs.On:
			writeViaAPIPorts(t, c, filepath.Join(c.Certs, "lb"))
		}
	}

	w.checkFailures(0)
	w.checkWrites()
}

// writeViaAPIPorts sends a write through a second balancer that is only given the nodes' API ports.
func writeViaAPIPorts(t *testing.T, c *harness.Cluster, certs string) {
	t.Helper()
	ports := harness.FreePorts(t, 2)
	args := []string{"--listen", ports[0], "--admin-listen", ports[1], "--certs", certs, "--tls", "both"}
	for _, p := range c.Nodes {
		args = append(args, p.HTTP)
	}
	balancer := harness.StartProcess(t, t.TempDir(), filepath.Join(harness.Programs(t), "dengine-lb"), args)

	harness.Eventually(t, "the second balancer to accept a write", func() error {
		resp, err := c.Try(http.MethodPut, "http://"+ports[0]+"/kv/by-api-ports", "x")
		if err != nil {
			return err
		}
		return matchStatus(resp, http.StatusOK)
	})
	stopCleanly(t, balancer)
}
