package node_test

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
)

// segmentBytes is the length of raft-wal's files. They end with zeros, which the archives omit.
const segmentBytes = 64 << 20

// unpack extracts an archive into a directory.
func unpack(t *testing.T, archive, dir string) {
	t.Helper()
	f, err := os.Open(archive)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(r)
		path := filepath.Join(dir, h.Name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, b, 0o644))
		if strings.HasSuffix(path, ".wal") {
			err = errors.Join(err, os.Truncate(path, segmentBytes))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// After all nodes were stopped once, this version accepts data directories of format 2, in which nodes were known by their
// names. It keeps the data, the sessions and the idempotency keys. Here, the nodes also have new addresses.
func TestDirectoriesOfFormat2(t *testing.T) {
	t.Parallel()
	for _, store := range []node.LogStore{node.LogStoreBolt, node.LogStoreWAL} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 3)
			dir := filepath.Dir(c.configs[0].DataDir)
			unpack(t, filepath.Join("testdata", "format2", string(store)+".tar.gz"), dir)
			session, err := os.ReadFile(filepath.Join(dir, "session"))
			if err != nil {
				t.Fatal(err)
			}
			c.startTogether(0, 1, 2)
			l := c.leader()
			for key, value := range map[string]string{"k1": "v1", "k30": "v30", "k50": "v50", "a": "old", "b": "old"} {
				if r := c.do("GET", c.api(l, "/kv/"+key), ""); r.body != fmt.Sprintf(`{"value":%q}`, value) {
					t.Errorf("%s: %+v", key, r)
				}
			}
			for key, headers := range map[string][]string{"a": {"Dengine-Session: " + string(session), "Dengine-Sequence: 1"}, "b": {"Idempotency-Key: once"}} {
				if r := c.do("PUT", c.api(l, "/kv/"+key), "old", headers...); r.status != 200 || r.header.Get("Idempotency-Replayed") != "true" {
					t.Errorf("retry of %s: %+v", key, r)
				}
			}
			c.put(l, "new", "v")
			harness.Eventually(t, "the new addresses in the list of members", func() error {
				for i, m := range c.role(l, "").Members {
					if cfg := c.configs[i]; m.ID != cfg.ID || m.Raft != cfg.RaftListen || m.HTTP != c.member(i).HTTP || !m.Voter {
						return fmt.Errorf("%+v", m)
					}
				}
				return nil
			})
			c.sameState()
			c.wipe(l) // from now on, a member is a data directory
			c.start(l)
			c.waitForMember(l, true)
		})
	}
}
