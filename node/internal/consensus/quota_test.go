package consensus_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// waitForQuota waits until node i has a quota of want bytes.
func (c *cluster) waitForQuota(i int, want uint64) {
	c.T.Helper()
	harness.Eventually(c.T, "the quota", func() error {
		if got := c.Nodes[i].Status().Data.Quota; got != want {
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
	r := c.Do("PUT", c.API(0, "/kv/new"), "v", c.OpenSession(0), "Dengine-Sequence: 1")
	if r.Status != 507 || !strings.Contains(r.Body, `"quota_exceeded"`) || !strings.Contains(r.Body, "max-data-bytes is 1000") {
		t.Errorf("PUT = %d %s, want 507 quota_exceeded with the limit", r.Status, r.Body)
	}
	if outcome, sequence := r.Header.Get("Dengine-Outcome"), r.Header.Get("Dengine-Sequence"); outcome != "not-applied" || sequence != "1" {
		t.Errorf("outcome = %q, sequence = %q, want not-applied and 1", outcome, sequence)
	}
	for _, method := range []string{"GET", "DELETE", "PUT"} {
		if r := c.Do(method, c.API(0, "/kv/large"), ""); r.Status != 200 {
			t.Errorf("%s = %d %s, want 200", method, r.Status, r.Body)
		}
	}
}
