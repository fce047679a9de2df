package consensus_test

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"
)

// storedBackup returns a JSON backup that every version must be able to restore. Never regenerate
// the file.
func storedBackup(t *testing.T) []byte {
	t.Helper()
	b, err := os.ReadFile("testdata/backup.json")
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Restoring a JSON backup preserves its keys, values, ETags and TTLs.
func TestStoredJSONBackupCanBeRestored(t *testing.T) {
	t.Parallel()
	c := restoreCluster(t, 1, storedBackup(t))
	c.startAll()
	l := c.Leader()

	for _, want := range []struct {
		key, body, etag string
		ttl             time.Duration
	}{
		{"plain", `{"value":"one"}`, `"2"`, 0},
		{"lock", `{"value":"holder"}`, `"3"`, time.Hour},
		{"binary", `{"value_base64":"/wA="}`, `"4"`, 0},
	} {
		r := c.Do("GET", c.API(l, "/kv/"+want.key), "")
		if got := strings.TrimSpace(r.Body); got != want.body {
			t.Errorf("GET %s: body = %s, want %s", want.key, got, want.body)
		}
		wantHeader(t, "GET "+want.key, r, "ETag", want.etag)
		ttl, _ := time.ParseDuration(r.Header.Get("Dengine-TTL")) // zero if the header is missing
		if ttl.Round(5*time.Minute) != want.ttl {
			t.Errorf("GET %s: TTL = %v, want about %v", want.key, ttl, want.ttl)
		}
	}
}

// identityJSON returns the contents of a node.json with a valid checksum.
func identityJSON(t *testing.T, format int, logStore string) string {
	t.Helper()
	dir := t.TempDir()
	id := datadir.Identity{Format: format, LogStore: logStore, Name: "n1"}
	if err := datadir.WriteJSON(filepath.Join(dir, "node.json"), id); err != nil {
		t.Fatal(err)
	}
	return readFiles(t, dir)["node.json"]
}

// Any attempt to open a data directory with an unknown format or log store must fail with migration
// instructions and leave the directory untouched.
func TestDataDirInUnknownFormatIsRejected(t *testing.T) {
	t.Parallel()
	older := identityJSON(t, 4, "bolt")
	newer := identityJSON(t, 8, "bolt")
	otherStore := identityJSON(t, 5, "other")

	for _, tt := range []struct {
		name  string
		files map[string]string
	}{
		{"older format", map[string]string{
			"node.json": older, "LOCK": "4711\n", "votes": "votes", "snapshots/1-2-3.tmp/state.bin": "state",
		}},
		{"newer format", map[string]string{"node.json": newer, "LOCK": "4711\n"}},
		{"copied without LOCK", map[string]string{"node.json": older}},
		{"interrupted restore", map[string]string{"successor/node.json": older, "LOCK": "4711\n"}},
		{"other store", map[string]string{"node.json": otherStore, "LOCK": "4711\n", "other/meta.json": "{}"}},
		{"other store, interrupted restore", map[string]string{"successor/node.json": otherStore}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cfg := newCluster(t, 1).Configs[0]
			for file, content := range tt.files {
				path := filepath.Join(cfg.DataDir, file)
				if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			_, openErr := clustertest.Open(cfg, nil)
			_, recoverErr := recovery.OpenSurvivor(cfg, nil)
			_, restoreErr := recovery.Restore(t.Context(), cfg, bytes.NewReader(storedBackup(t)), nil)

			for op, err := range map[string]error{"Open": openErr, "OpenSurvivor": recoverErr, "Restore": restoreErr} {
				wantErrorContains(t, op, err, "dengine-node backup --format json", "dengine-node restore")
			}
			if diff := cmp.Diff(tt.files, readFiles(t, cfg.DataDir)); diff != "" {
				t.Errorf("data directory was modified (-want +got):\n%s", diff)
			}
		})
	}
}

// readFiles returns the contents of all files under dir, keyed by relative path.
func readFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := make(map[string]string)
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		content, err := os.ReadFile(filepath.Join(dir, path))
		files[path] = string(content)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// A follower must not store an entry written by a newer version. It keeps running and reports the
// problem.
func TestFollowerRejectsEntryFromNewerVersion(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	f := c.Others(l)[0]
	c.Put(l, "a", "1")
	c.WaitForSameState()

	term, last := c.Nodes[l].Group.Report().Term, c.Nodes[f].Group.LastIndex()
	entry := kv.AppendCommand(kv.AppendEntry(nil, term, 0, 0, 1), &kv.Command{Op: kv.OpFormat, Format: kv.FormatNewest + 1})
	harness.Eventually(t, "the follower to report that its version is too old", func() error {
		err := c.Nodes[l].Group.Send(c.Configs[f].Name, &raft.AppendEntriesRequest{
			RPCHeader: c.Nodes[l].Group.RPCHeader(), Term: term, PrevLogEntry: last, PrevLogTerm: term,
			Entries: []*raft.Log{{Index: last + 1, Term: term, Data: entry}},
		}, nil)
		if err == nil {
			t.Fatal("follower accepted an entry from a newer version, want an error")
		}
		if got := c.Nodes[f].Group.LastIndex(); got != last {
			t.Fatalf("follower's last index = %d, want it unchanged at %d", got, last)
		}

		// The leader's next append clears the reason, so this may take several tries.
		if r := c.Nodes[f].Group.Report(); r.Ready || !strings.Contains(r.Reason, "a newer version of dengine wrote this") {
			return fmt.Errorf("ready = %t, reason = %q, append error: %w", r.Ready, r.Reason, err)
		}
		return nil
	})

	c.Leader()
	c.Put(l, "a", "2")
	c.WaitForSameState()
}
