package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// filler writes each value to a key of its own, and records the acknowledged writes.
type filler struct {
	c     *harness.Cluster
	bytes int      // length of a value
	acked []string // keys
	tried int
}

func (f *filler) value(key string) string { return key + strings.Repeat(".", f.bytes) }

func (f *filler) write() harness.Answer {
	f.c.T.Helper()
	key := fmt.Sprint("fill", f.tried)
	f.tried++
	a := f.c.Do(http.MethodPut, "http://"+f.c.Front+"/kv/"+key, f.value(key))
	if a.Status == http.StatusOK {
		f.acked = append(f.acked, key)
	}
	return a
}

// until writes until done returns true. It fails after 256 MiB, which fill each disk of these tests.
func (f *filler) until(what string, done func() bool) {
	f.c.T.Helper()
	for !done() {
		if f.tried*f.bytes > 256<<20 {
			f.c.T.Fatalf("after %d writes, of which %d were acknowledged, it is still not true that %s", f.tried, len(f.acked), what)
		}
		f.write()
	}
}

// checkWrites checks that all nodes have all acknowledged writes.
func (f *filler) checkWrites() {
	f.c.T.Helper()
	if len(f.acked) == 0 {
		f.c.T.Fatal("no write was acknowledged")
	}
	f.c.WaitSame()
	for _, p := range f.c.Nodes {
		has := f.c.Items(p, "fill")
		for _, key := range f.acked {
			if v := has[key].Value; v != f.value(key) {
				f.c.T.Fatalf("the acknowledged write %s is lost on %s: the value has %d bytes", key, p.Name, len(v))
			}
		}
	}
}

// running returns the number of running nodes.
func running(c *harness.Cluster) (n int) {
	for _, p := range c.Nodes {
		if p.Running() {
			n++
		}
	}
	return n
}

// exitsWithFullDisk checks that a node exits, and that its log names the full directory and what to do.
func exitsWithFullDisk(t *testing.T, p *harness.Process) {
	t.Helper()
	exitsWith(t, p, p.Dir, "MiB free", "free up space", "restart the node")
}

// A node whose disk is full exits. The other nodes continue, and the node receives all data when it is started with more
// space. The log store is raft-wal, whose segments have a fixed size; TestFullDisksOfAllNodes uses bolt.
func TestFullDiskOfOneNode(t *testing.T) {
	t.Parallel()
	disks := harness.NewSmallDisks(t)
	c := harness.Prepare(t, harness.Options{NodeArgs: []string{"--log-store", "wal"}})
	full := c.Nodes[0]
	disks.Mount(full.Dir, 72<<10)
	for _, p := range c.All() {
		p.Start()
	}
	c.WaitReady()
	f := &filler{c: c, bytes: 512 << 10}
	f.until("the node has exited", func() bool { return !full.Running() })
	exitsWithFullDisk(t, full)
	for range 5 {
		if a := f.write(); a.Status != http.StatusOK {
			t.Errorf("a write while the disk of one node is full: %+v", a)
		}
	}
	disks.Grow(full.Dir, 512<<10)
	full.Start()
	c.WaitReady()
	f.checkWrites()
}

// When the disks of all nodes are full, writes fail with an error. With more space, all nodes have all acknowledged
// writes.
func TestFullDisksOfAllNodes(t *testing.T) {
	t.Parallel()
	disks := harness.NewSmallDisks(t)
	c := harness.Prepare(t, harness.Options{NodeArgs: []string{"--log-store", "bolt"}, LBArgs: []string{"--hold-timeout", "1s"}}) // the first segment of raft-wal would not fit
	for i, p := range c.Nodes {
		disks.Mount(p.Dir, (8+i)<<10)
	}
	for _, p := range c.All() {
		p.Start()
	}
	c.WaitReady()
	f := &filler{c: c, bytes: 64 << 10}
	f.until("a majority has exited", func() bool { return running(c) < 2 })
	// The first write may still reach the last leader, so that its outcome is unknown.
	harness.Eventually(t, "a write to be rejected while two disks of three are full", func() error {
		a := f.write()
		if a.Status == http.StatusOK {
			t.Fatalf("a minority acknowledged a write: %+v", a)
		}
		if a.Status != http.StatusServiceUnavailable {
			return fmt.Errorf("%+v", a)
		}
		return nil
	})
	for _, p := range c.Nodes {
		if !p.Running() {
			exitsWithFullDisk(t, p)
		}
		disks.Grow(p.Dir, 128<<10)
		if !p.Running() {
			p.Start()
		}
	}
	c.WaitReady()
	f.checkWrites()
	harness.Eventually(t, "a write after the disks have grown", func() error { // on a busy machine, there may be no leader for longer than the hold-timeout
		if a := f.write(); a.Status != http.StatusOK {
			return fmt.Errorf("%+v", a)
		}
		return nil
	})
}

// If the disk has space for the log but not for snapshots, the node accepts writes, logs the failed snapshots, and
// retries them. It deletes incomplete snapshots.
func TestFullDiskUnderASnapshot(t *testing.T) {
	t.Parallel()
	disks := harness.NewSmallDisks(t)
	c := harness.Prepare(t, harness.Options{Nodes: 1, Faults: true, NodeArgs: []string{
		"--snapshot-threshold", "40", "--snapshot-interval", "20ms", "--trailing-logs", "10",
	}})
	p := c.Nodes[0]
	directory := filepath.Join(p.Dir, "snapshots")
	disks.Mount(directory, 256)
	for _, p := range c.All() {
		p.Start()
	}
	c.WaitReady()
	f := &filler{c: c, bytes: 16 << 10}
	tries := func() int { return strings.Count(p.Log(), "failed to take snapshot") }
	f.until("snapshots have failed twice", func() bool { return len(f.acked) > 60 && tries() >= 2 })
	if len(f.acked) != f.tried {
		t.Errorf("%d of %d writes were acknowledged, want all", len(f.acked), f.tried)
	}
	if log := p.Log(); !strings.Contains(log, "free up space") || !strings.Contains(log, directory) {
		t.Error("the log does not name the directory that needs space")
	}
	if p.Stop() != 0 {
		t.Error("the exit code is not 0")
	}
	if left, _ := filepath.Glob(filepath.Join(directory, "*")); len(left) > 1 { // an early snapshot may have fitted
		t.Errorf("incomplete snapshots: got %q, want at most one file", left)
	}
	p.Start() // with the same space as before
	c.WaitReady()
	f.checkWrites()
	disks.Grow(directory, 64<<10)
	harness.Eventually(t, "a snapshot of all data", func() error {
		var s struct {
			Snapshot struct{ Index, Bytes int64 }
		}
		a := c.Do(http.MethodGet, "http://"+p.Health+"/status", "")
		if err := json.Unmarshal([]byte(a.Body), &s); err != nil || s.Snapshot.Bytes < int64(len(f.acked)*f.bytes) {
			return fmt.Errorf("%+v, %w", s, err)
		}
		return nil
	})
	p.Kill()
	p.Start()
	c.WaitReady()
	f.checkWrites()
}
