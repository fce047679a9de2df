package consensus_test

import (
	"archive/zip"
	"bytes"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/google/go-cmp/cmp"
)

var addStoredData = flag.String("add-stored-data", "", "add what this code stores to "+storedDataDir+" under this `version`")

// storedDataDir has an archive for each version that changed a stored format, and a text file with
// what that version read from it. Never regenerate these files; see CONTRIBUTING.md.
const storedDataDir = "testdata/stored"

// These are the contents of an archive.
const (
	storedMember    = "member"     // the directory of n2, a fenced voter with a snapshot and its whole log
	storedRecovered = "recovered"  // the directory of n1, the only member of the cluster that fenced n2
	storedIdle      = "idle"       // since 0.3.0: the same directory after it had served only reads
	storedBinary    = "backup.bin" // a binary backup of the first cluster
)

func TestStoredDataIsReadInFull(t *testing.T) {
	if *addStoredData != "" {
		writeStoredData(t, filepath.Join(storedDataDir, *addStoredData))
	}
	t.Parallel()

	var all string
	for _, version := range storedVersions(t) {
		want := string(must(os.ReadFile(filepath.Join(storedDataDir, version+".txt")))(t))
		all += want
		got := describeStoredData(t, extractStoredData(t, version))
		if diff := cmp.Diff(strings.Split(want, "\n"), strings.Split(got, "\n")); diff != "" {
			t.Errorf("data written by %s (-want +got):\n%s", version, diff)
		}
	}

	if !strings.Contains(all, fmt.Sprintf("state format %d\n", kv.FormatNewest)) {
		t.Errorf("no stored data has format %d; add it with -add-stored-data", kv.FormatNewest)
	}
	for _, name := range opNames {
		if !strings.Contains(all, "  "+name+" {") {
			t.Errorf("no stored log contains the operation %q", name)
		}
	}
}

func TestStoredDirectoryServesItsKeys(t *testing.T) {
	t.Parallel()
	for _, version := range storedVersions(t) {
		t.Run(version, func(t *testing.T) {
			_, stored := describeDirectory(t, filepath.Join(extractStoredData(t, version), storedRecovered))

			c := newCluster(t, 1)
			c.Configs[0].DataDir = filepath.Join(extractStoredData(t, version), storedRecovered)
			c.giveTokensIfRequiredBy(stored)
			c.startAll()
			c.wantKeysOf(stored)
		})
	}
}

func TestStoredBinaryBackupCanBeRestored(t *testing.T) {
	t.Parallel()
	for _, version := range storedVersions(t) {
		t.Run(version, func(t *testing.T) {
			saved := must(os.ReadFile(filepath.Join(extractStoredData(t, version), storedBinary)))(t)

			c := restoreCluster(t, 1, saved)
			c.giveTokensIfRequiredBy(stateOfBackup(t, saved))
			c.startAll()
			c.wantKeysOf(stateOfBackup(t, saved))
		})
	}
}

func (c *cluster) giveTokensIfRequiredBy(state *kv.Machine) {
	if state.RequiresTokens() {
		c.Configs[0].Tokens, _ = clustertest.TokensFile(c.T, "- - read: write: admin")
	}
}

// wantKeysOf checks that the cluster has the same keys as want, and that it accepts writes.
func (c *cluster) wantKeysOf(want *kv.Machine) {
	c.T.Helper()
	leader := c.Leader()
	got := stateOfBackup(c.T, c.backup(leader))
	if diff := cmp.Diff(describeKeys(want), describeKeys(got)); diff != "" {
		c.T.Errorf("keys (-want +got):\n%s", diff)
	}

	c.Put(leader, "new", "value")
	if got := c.Get(leader, "new", clustertest.Linearizable); got != (clustertest.Result{Value: "value"}) {
		c.T.Errorf(`new key = %+v, want "value"`, got)
	}
}

func stateOfBackup(t *testing.T, saved []byte) *kv.Machine {
	t.Helper()
	state, _, err := backup.ReadState(bytes.NewReader(saved))
	failOn(t, err)
	return state
}

func storedVersions(t *testing.T) (versions []string) {
	t.Helper()
	for _, archive := range must(filepath.Glob(storedDataDir + "/*.zip"))(t) {
		versions = append(versions, strings.TrimSuffix(filepath.Base(archive), ".zip"))
	}
	if len(versions) == 0 {
		t.Fatalf("%s has no archives", storedDataDir)
	}
	return versions
}

// extractStoredData returns a new directory with the contents of a version's archive.
func extractStoredData(t *testing.T, version string) string {
	t.Helper()
	archive := must(zip.OpenReader(filepath.Join(storedDataDir, version+".zip")))(t)
	defer archive.Close()

	dir := t.TempDir()
	failOn(t, os.CopyFS(dir, archive))
	return dir
}

func failOn(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// must returns a function that returns v, or fails the test if err is not nil.
func must[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		failOn(t, err)
		return v
	}
}
