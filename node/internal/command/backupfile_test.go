package command

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// A history lists a cluster and its predecessors, each with the last entry that a backup has of it.
type history []datadir.Predecessor

func upTo(cluster string, index, term uint64) datadir.Predecessor {
	return datadir.Predecessor{Cluster: cluster, Index: index, Term: term}
}

// backupOf returns a backup with history h.
func backupOf(t *testing.T, h history) *bytes.Buffer {
	t.Helper()
	state := new(kv.Machine)
	state.Advance(h[0].Index, h[0].Term)
	lineage := datadir.EndedAt(h, 0, 0)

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
			name    string
			history history
			file    string
		}{
			{"first backup", history{upTo("a", 50, 2)}, "f"},
			{"idle cluster", history{upTo("a", 50, 2)}, "f"},
			{"later index", history{upTo("a", 60, 3)}, "f"},
			{"unrelated cluster", history{upTo("x", 70, 3)}, "f.x"},
			{"its next backup", history{upTo("x", 80, 3)}, "f.x"},
			{"reverted disk", history{upTo("a", 40, 2)}, "f.a"},
			{"reverted again", history{upTo("a", 30, 2)}, "f.a.2"},
			{"deposed leader's longer log", history{upTo("a", 65, 2)}, "f.a"},
			{"recovery of a lagging node", history{upTo("l", 99, 4), upTo("a", 59, 3)}, "f.l"},
			{"recovery of the deposed leader", history{upTo("d", 99, 4), upTo("a", 65, 2)}, "f.d"},
			{"successor's successor", history{upTo("c", 75, 5), upTo("b", 70, 4), upTo("a", 60, 3)}, "f"},
			{"predecessor", history{upTo("b", 90, 6), upTo("a", 60, 3)}, "f.b"},
			{"ID with a slash", history{upTo("/y", 1, 1)}, "f.%2Fy"},
		} {
			_, err := saveBackupFile(path, backupOf(t, step.history), backupCopier{asJSON, time.Sleep})

			wantErr := ""
			if step.file != "f" {
				wantErr = filepath.Join(dir, step.file) + ". Check that the nodes' data disks are mounted"
			}
			checkError(t, step.name, err, wantErr)
			want[step.file] = fmt.Sprint(step.history[0].Cluster, "@", step.history[0].Index)
			if diff := cmp.Diff(want, backupsIn(t, dir)); diff != "" {
				t.Fatalf("%s: backups (-want +got):\n%s", step.name, diff)
			}
		}
	}
}

func TestBackupKeepsFileWhoseHistoryIsUnknown(t *testing.T) {
	t.Parallel()
	var compressed bytes.Buffer
	zw := gzip.NewWriter(&compressed)
	io.Copy(zw, backupOf(t, history{upTo("a", 50, 1)}))
	zw.Close()

	for name, contents := range map[string]string{
		"compressed backup": compressed.String(),
		"export":            `{"key":"a","value":"1"}` + "\n",
		"newer format":      `dengine backup 2 {"cluster":"a"}` + "\n",
		"truncated header":  `dengine backup 1 {"cluster":"a"`,
		"text":              "notes",
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "f")
			if err := os.WriteFile(path, []byte(contents), 0o600); err != nil {
				t.Fatal(err)
			}

			_, err := saveBackupFile(path, backupOf(t, history{upTo("a", 60, 1)}), backupCopier{pause: time.Sleep})

			checkError(t, "backup", err, "kept that file, and saved the new backup as "+path+".a.")
			if got, _ := os.ReadFile(path); string(got) != contents {
				t.Errorf("the file holds %.40q, want %.40q", got, contents)
			}
			if info, _ := readBackupInfo(path + ".a"); info.Index != 60 {
				t.Errorf("index of the backup beside it = %d, want 60", info.Index)
			}
		})
	}
}

func TestRedirectedBackupIsPrivate(t *testing.T) {
	n := newSingleNode(t)
	n.start(t)
	mustPipeThrough(t, "", "kv", "list", "--at", n.dir) // waits for the election

	for _, how := range []string{"binary", "json", "descriptor"} {
		f, err := os.Create(filepath.Join(t.TempDir(), "file"))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if err := f.Chmod(0o664); err != nil {
			t.Fatal(err)
		}

		stdout, flag := io.Writer(f), "--format="+how
		if how == "descriptor" {
			stdout, flag = io.Discard, fmt.Sprint("--out=/dev/fd/", f.Fd())
		}
		if err := run(t.Context(), []string{"dengine-node", "backup", "--at", n.dir, flag}, stdout, new(bytes.Buffer), nil); err != nil {
			t.Fatalf("%s: %v", how, err)
		}

		if mode := statWriter(f).Mode(); mode != 0o600 {
			t.Errorf("%s: mode = %v, want -rw-------", how, mode)
		}
	}
}

func TestBackupExamplesWithPipeSetUmask(t *testing.T) {
	t.Parallel()
	for line := range strings.Lines(backupCommand(io.Discard).Description) {
		if strings.Contains(line, "|") && !strings.Contains(line, "umask 077") {
			t.Errorf("this example leaves the backup readable by others: %s", line)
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
