package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
)

// A snapshot rewrites the whole state, so the larger the state, the more small entries it should
// take to trigger one.
func TestSnapshotThresholdScalesWithStateSize(t *testing.T) {
	t.Parallel()
	run(t, "one node", options{nodes: 1}, func(c *cluster) {
		const largeKeys = 16
		node := c.leader()
		for i := range largeKeys {
			c.put(node, fmt.Sprint("large", i), make([]byte, 512<<10))
		}

		for range 8200 {
			c.put(node, "counter", []byte("1"))
		}
		time.Sleep(2 * c.hosts[node].config.SnapshotInterval)
		if got := c.node(node).Status().Snapshot.Index; got != 0 {
			c.t.Fatalf("the node took a snapshot at index %d, want none while its log is small compared to its 8 MiB state", got)
		}

		for i := range largeKeys {
			_, err := c.node(node).Do(context.Background(), engine.Write{Key: fmt.Append(nil, "large", i), Delete: true})
			c.must(err)
		}
		c.awaitSnapshot(node, c.node(node).AppliedIndex())
	})
}
