package engine_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// waitForQuota waits until node i has a quota of want bytes.
func (c *cluster) waitForQuota(i int, want uint64) {
	c.t.Helper()
	harness.Eventually(c.t, "the quota", func() error {
		if got := c.nodes[i].Status().Data.Quota; got != want {
			return fmt.Errorf("quota = %d, want %d", got, want)
		}
		return nil
	})
}

// A backup that exceeds the quota is restored. The cluster then refuses new data with a response
// that ends a balancer's doubt, and accepts it again after a deletion.
func TestDataBeyondTheQuota(t *testing.T) {
	t.Parallel()
	backup := fmt.Appendf(nil, `{"key":"large","value":%q}`, strings.Repeat("v", 2000))
	c := restored(t, 1, backup, func(cfg *engine.Config) { cfg.MaxDataBytes = 1000 })
	c.startAll()
	c.waitForQuota(0, 1000)
	r := c.do("PUT", c.api(0, "/kv/new"), "v", c.openSession(0), "Dengine-Sequence: 1")
	if r.status != 507 || !strings.Contains(r.body, `"quota_exceeded"`) || !strings.Contains(r.body, "max-data-bytes is 1000") {
		t.Errorf("PUT = %d %s, want 507 quota_exceeded with the limit", r.status, r.body)
	}
	if outcome, sequence := r.header.Get("Dengine-Outcome"), r.header.Get("Dengine-Sequence"); outcome != "not-applied" || sequence != "1" {
		t.Errorf("outcome = %q, sequence = %q, want not-applied and 1", outcome, sequence)
	}
	for _, method := range []string{"GET", "DELETE", "PUT"} {
		if r := c.do(method, c.api(0, "/kv/large"), ""); r.status != 200 {
			t.Errorf("%s = %d %s, want 200", method, r.status, r.body)
		}
	}
}
