package engine_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// A data directory is replaced by a copy from before its last run, and so lacks entries that the
// node has acknowledged. The node stops and reports the cause, also if the peer that knows the last
// run starts later. With the newest directory, the node serves again.
func TestOlderCopyOfADirectory(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	c.stop(2)
	dir := c.configs[2].DataDir
	old, newest := dir+".old", dir+".newest"
	if err := os.CopyFS(old, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	c.start(2)
	c.leader()
	c.waitUntilStartIsKnown(2)
	c.stop(2)
	rename(t, dir, newest)
	restore := func() {
		if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(old))); err != nil {
			t.Fatal(err)
		}
	}
	restore()

	for range 2 { // a supervisor restarts a node that has stopped
		n, err := engine.Open(c.configs[2], quiet(t))
		wantOlderCopy(t, err, dir)
		if n != nil {
			t.Fatal("the node was opened")
		}
	}

	// Without a running peer, the node cannot know that its directory is old. It stops when the
	// first peer returns.
	restore()
	c.stop(0)
	c.stop(1)
	n, err := engine.Open(c.configs[2], quiet(t))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	c.start(0)
	select {
	case <-n.Done():
		wantOlderCopy(t, n.Err(), dir)
	case <-time.After(harness.Patience):
		t.Error("the node continues to run")
	}
	n.Close()

	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	rename(t, newest, dir)
	c.start(1)
	c.start(2)
	c.settle()
}

// waitUntilStartIsKnown waits until the other nodes have stored the number of the node's last start.
func (c *cluster) waitUntilStartIsKnown(i int) {
	c.t.Helper()
	own, err := os.ReadFile(filepath.Join(c.configs[i].DataDir, "node.json"))
	if err != nil {
		c.t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(own), `"member": "`)
	member, _, _ := strings.Cut(rest, `"`)
	harness.Eventually(c.t, "the last start in starts.json of the other nodes", func() error {
		for _, j := range c.others(i) {
			b, err := os.ReadFile(filepath.Join(c.configs[j].DataDir, "starts.json"))
			if err != nil {
				return err
			}
			if _, of, _ := strings.Cut(string(b), member); !strings.HasPrefix(strings.Join(strings.Fields(of), ""), `":{"number":2,`) {
				return errors.New(string(b))
			}
		}
		return nil
	})
}

func wantOlderCopy(t *testing.T, err error, dir string) {
	t.Helper()
	if !errors.Is(err, peer.ErrOlderCopy) || !strings.Contains(err.Error(), dir) || !strings.Contains(err.Error(), "Start the node with the newest copy") {
		t.Errorf("%v, want an error that names %s and the way out", err, dir)
	}
}

// rename renames several files. names has the old and the new name of each.
func rename(t *testing.T, names ...string) {
	t.Helper()
	for i := 0; i+1 < len(names); i += 2 {
		if err := os.Rename(names[i], names[i+1]); err != nil {
			t.Fatal(err)
		}
	}
}
