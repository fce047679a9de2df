package e2e

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/internal/security/access"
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

func TestRevocationEndsOnlyTheWatchesThatShareTheToken(t *testing.T) {
	t.Parallel()
	keptLine, kept, _ := access.New("kept", "read:", "write:") // fails only for an invalid name or permission
	revokedLine, revoked, _ := access.New("revoked", "read:")
	tokens := filepath.Join(t.TempDir(), "tokens")
	setTokens := func(lines string) {
		if err := errors.Join(os.WriteFile(tokens+".new", []byte(lines), 0o600), os.Rename(tokens+".new", tokens)); err != nil {
			t.Fatal(err)
		}
	}
	setTokens(keptLine + "\n" + revokedLine + "\n")
	args := []string{"--tokens", tokens}
	c := harness.Start(t, harness.Options{Nodes: 1, NodeArgs: args, LBArgs: args})

	watches := map[string][]*harness.Watch{}
	for _, secret := range []string{kept, revoked, kept, revoked, kept, revoked} {
		w := harness.OpenWatch(t, "http://"+c.LB.HTTP+"/kv?prefix=w/", "Authorization: Bearer "+secret)
		w.Heartbeat()
		watches[secret] = append(watches[secret], w)
	}
	writes := 0
	write := func(to []*harness.Watch) {
		writes++
		key := fmt.Sprint("w/", writes)
		c.Do("PUT", "http://"+c.LB.HTTP+"/kv/"+key, "v", "Authorization: Bearer "+kept)
		for _, w := range to {
			if got, want := w.Change().String(), key+"=v"; got != want {
				t.Fatalf("page = %q, want %q", got, want)
			}
		}
	}

	// A change brings watches that started from different states to the same position.
	harness.Until(t, "one stream for each token", func() bool {
		write(slices.Concat(watches[kept], watches[revoked]))
		n, _ := c.Metric(c.Nodes[0], `dengine_node_watchers{kind="stream"}`)
		return n == 2
	})

	setTokens(keptLine + "\n" + strings.Replace(revokedLine, "read:", "read:other/", 1) + "\n")
	for _, w := range watches[revoked] {
		if _, err := w.End(); err != io.ErrUnexpectedEOF {
			t.Errorf("a watch with the revoked token ended with %v, want it to be cut off", err)
		}
	}
	write(watches[kept])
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
