package engine_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// If a node's data directory belongs to another cluster than its peers, the node reports both
// clusters as the cause.
func TestNodeAmongMembersOfAnotherCluster(t *testing.T) {
	t.Parallel()
	c, other := startCluster(t, 2, timeouts300ms), startCluster(t, 2, timeouts300ms)
	clusters := []string{c.role(1, "").Cluster, other.role(0, "").Cluster}
	c.wipe(0)
	other.stop(0)
	other.stop(1)
	rename(t, other.configs[0].DataDir, c.configs[0].DataDir)
	c.start(0)
	harness.Eventually(t, "the cause", func() error {
		if cause := c.nodes[0].Unreachable()["n2"]; !strings.Contains(cause, clusters[0]) || !strings.Contains(cause, clusters[1]) {
			return errors.New(cause)
		}
		return nil
	})
}
