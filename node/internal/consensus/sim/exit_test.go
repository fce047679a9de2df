package sim

import (
	"os"
	"path/filepath"
	"time"

	"github.com/dengine/dengine/internal/files/filelock"
)

// awaitLogClosed waits until a killed node has closed its log. The kernel would do that for a real
// process, but a failed node's Close waits only briefly for raft.
func (c *cluster) awaitLogClosed(h *host) {
	f, err := os.Open(filepath.Join(h.config.DataDir, "raft.db"))
	if err != nil { // the node has no log yet
		return
	}
	defer func() { _ = filelock.Close(f) }()

	for deadline := time.Now().Add(10 * time.Second); filelock.Try(f) != nil; time.Sleep(10 * ms) {
		if time.Now().After(deadline) {
			c.t.Errorf("a killed node still has %s open", f.Name())
			return
		}
	}
}
