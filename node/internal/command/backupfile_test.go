package command

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// backupAt returns a backup at index of the first of the clusters, which descends from the others.
func backupAt(t *testing.T, index uint64, clusters ...string) *bytes.Buffer {
	t.Helper()
	var lineage []datadir.Predecessor
	for _, id := range clusters {
		lineage = append(lineage, datadir.Predecessor{Cluster: id})
	}
	state := new(kv.Machine)
	state.Advance(index, 1)

	var b bytes.Buffer
	if err := backup.Write(t.Context(), &b, lineage, state.View()); err != nil {
		t.Fatal(err)
	}
	return &b
}

// backupsIn returns the cluster and index of each backup in dir, by file name.
func backupsIn(t *testing.T, dir string) map[string]string {
	t.Helper()
	found := make(map[string]string)
	for name := range harness.ReadDir(t, dir) {
		data, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		_, info, err := backup.ReadState(bytes.NewReader(data))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		found[name] = fmt.Sprint(info.Cluster, "@", info.Index)
	}
	return found
}

func TestBackupReplacesOnlyWhatItFollows(t *testing.T) {
	t.Parallel()
	for _, asJSON := range []bool{false, true} {
		dir := t.TempDir()
		path := filepath.Join(dir, "f")
		if err := os.WriteFile(path, nil, 0o600); err != nil { // as mktemp leaves it
			t.Fatal(err)
		}

		want := make(map[string]string)
		for _, step := range []struct {
			name     string
			index    uint64
			clusters []string
			file     string
		}{
			{"first backup", 50, []string{"a"}, "f"},
			{"idle cluster", 50, []string{"a"}, "f"},
			{"later index", 60, []string{"a"}, "f"},
			{"unrelated cluster", 70, []string{"x"}, "f.x"},
			{"its next backup", 80, []string{"x"}, "f.x"},
			{"reverted disk", 40, []string{"a"}, "f.a"},
			{"reverted again", 30, []string{"a"}, "f.a.2"},
			{"successor's successor", 20, []string{"c", "b", "a"}, "f"},
			{"predecessor", 90, []string{"b", "a"}, "f.b"},
			{"ID with a slash", 1, []string{"/y"}, "f.%2Fy"},
		} {
			_, err := saveBackupFile(path, backupAt(t, step.index, step.clusters...), asJSON)

			wantErr := ""
			if step.file != "f" {
				wantErr = filepath.Join(dir, step.file) + ". Check that the nodes' data disks are mounted"
			}
			checkError(t, step.name, err, wantErr)
			want[step.file] = fmt.Sprint(step.clusters[0], "@", step.index)
			if diff := cmp.Diff(want, backupsIn(t, dir)); diff != "" {
				t.Fatalf("%s: backups (-want +got):\n%s", step.name, diff)
			}
		}
	}
}

func TestBackupOfNodeWithoutItsDiskKeepsGoodOne(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "nightly")
	good, empty := newSingleNode(t), newSingleNode(t)
	for _, n := range []singleNode{good, empty} {
		n.start(t)
		mustPipeThrough(t, "", "kv", "list", "--at", n.dir) // waits for the election
	}
	mustPipeThrough(t, "", "backup", "--at", good.dir, "--out", path)
	before := backupsIn(t, dir)

	err := run(t.Context(), []string{"dengine-node", "backup", "--at", empty.dir, "--out", path}, io.Discard, io.Discard, nil)

	checkError(t, "backup of the empty node", err, "disks are mounted")
	after := backupsIn(t, dir)
	if after["nightly"] != before["nightly"] {
		t.Errorf("the file holds %s, want %s", after["nightly"], before["nightly"])
	}
	if len(after) != 2 {
		t.Errorf("backups = %v, want the new one beside the old", after)
	}
}
