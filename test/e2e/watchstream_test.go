package e2e

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestPlainWatchOutlivesItsNodes(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	w := harness.OpenWatch(t, "http://"+c.LB.HTTP+"/kv?prefix=w/")
	w.Heartbeat()

	serving := func() (node *harness.Process) {
		harness.Until(t, "a node to have the watch", func() bool {
			for _, node = range c.Nodes {
				if n, _ := c.Metric(node, `dengine_node_watchers{kind="stream"}`); n > 0 {
					return true
				}
			}
			return false
		})
		return node
	}
	write := func(key string) {
		c.Do("PUT", "http://"+c.LB.HTTP+"/kv/"+key, "v")
		if got, want := w.Change().String(), key+"=v"; got != want {
			t.Fatalf("page = %q, want %q", got, want)
		}
	}

	node := serving()
	node.Kill()
	write("w/killed")
	node.Start()
	c.WaitReady()

	node = serving()
	node.Stop()
	write("w/stopped")
	node.Start()
	c.WaitReady()

	node = serving()
	node.Signal(syscall.SIGSTOP)
	defer node.Signal(syscall.SIGCONT)
	write("w/frozen")
}

// checkWatchPasses verifies that a proxy forwards each event of a watch as it comes, whether the request is
// a browser's or one of our clients'.
func checkWatchPasses(t *testing.T, c *harness.Cluster, frontend string) {
	t.Helper()
	for i, query := range []string{"", "&since=&wait=3s"} {
		key := fmt.Sprint("watched", i)
		w := harness.OpenWatch(t, "http://"+frontend+"/kv?prefix="+key+query, "Accept-Encoding: gzip")
		w.Heartbeat()
		c.Do("PUT", "http://"+c.Leader().HTTP+"/kv/"+key, "v")
		if got, want := w.Change().String(), key+"=v"; got != want {
			t.Errorf("page = %q, want %q", got, want)
		}
		w.Response.Body.Close()
	}
}
