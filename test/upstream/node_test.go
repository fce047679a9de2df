package upstream

import (
	"io"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
)

// A node is one server. Its disk and its snapshots survive a crash.
type node struct {
	*raft.Raft
	name        string
	disk        *disk
	snapshots   raft.SnapshotStore
	snapshotDir string // set by fileSnapshots
	state       *state
	transport   *transport
	log         logBuffer
}

// An option changes a node before its first start.
type option func(*testing.T, *node)

// monotonicLog makes the log store forbid gaps.
func monotonicLog(_ *testing.T, n *node) { n.disk.monotonic = true }

// fileSnapshots stores snapshots in files, and keeps the last two.
func fileSnapshots(t *testing.T, n *node) {
	dir := t.TempDir()
	store, err := raft.NewFileSnapshotStore(dir, 2, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	n.snapshots = store
	n.snapshotDir = filepath.Join(dir, "snapshots")
}

func (n *node) config() *raft.Config {
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(n.name)
	config.TrailingLogs = trailingLogs
	config.LogOutput = &n.log
	return config
}

// start runs raft on the node's disk, with an empty state machine.
func (n *node) start(c *cluster) (err error) {
	n.state = &state{values: make(map[string]string)}
	n.transport = &transport{
		NetworkTransport: raft.NewNetworkTransport(c.listen(n.name), 3, rpcTimeout, io.Discard),
		name:             n.name,
		cluster:          c,
	}

	n.Raft, err = raft.NewRaft(n.config(), n.state, n.disk, n.disk, n.snapshots, n.transport)
	return err
}

// stop closes the node's sockets before shutting raft down, so that its peers see a crash.
func (n *node) stop() {
	_ = n.transport.Close()
	_ = n.Shutdown().Error()
}

// A logBuffer collects raft's log output.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
