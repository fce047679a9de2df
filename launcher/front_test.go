package launcher_test

import (
	"bytes"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/test/harness"
)

func TestHAProxyInFront(t *testing.T) {
	t.Parallel()
	haproxy, err := harness.Find("haproxy")
	if err != nil {
		harness.Skip(t, err)
	}
	c := up(t, func(cfg *launcher.Config) { cfg.Balancer = "haproxy" })
	s := c.status()
	if s.Balancer.Kind != "haproxy" {
		t.Errorf("balancer = %+v, want haproxy", s.Balancer)
	}
	file := filepath.Join(s.Dir, "haproxy.cfg")
	if out, err := exec.Command(haproxy, "-c", "-f", file).CombinedOutput(); err != nil || bytes.Contains(out, []byte("WARNING")) {
		t.Errorf("haproxy -c: got %v, want no error and no warning:\n%s", err, out)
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
	c.do("restart", "lb")
	c.cancel()
	if err := c.waitEnd(); err != nil {
		t.Error(err)
	}
	gone(t, c.cfg, pids(s))
}

func TestNoBalancer(t *testing.T) {
	t.Parallel()
	c := up(t, func(cfg *launcher.Config) { cfg.Balancer, cfg.LBBin = "none", "" })
	if s := c.led(); s.Balancer != nil {
		t.Errorf("status = %+v, want no balancer", s)
	}
	c.refused("kill", "lb", `unknown process "lb"`)
}
