package command

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// pipeThrough runs dengine-node in an empty directory with the given stdin and returns its stdout.
func pipeThrough(t *testing.T, stdin string, args ...string) (string, error) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.CommandContext(t.Context(), self, args...)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "DENGINE_NODE_TEST_AS_PROGRAM=1")
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	return string(out), err
}

func mustPipeThrough(t *testing.T, stdin string, args ...string) string {
	t.Helper()
	out, err := pipeThrough(t, stdin, args...)
	if err != nil {
		t.Fatalf("dengine-node %q: %v", args, err)
	}
	return out
}

// singleNode holds the settings of a one-node cluster.
type singleNode struct {
	dir   string
	flags []string
}

func newSingleNode(t *testing.T) singleNode {
	dir := t.TempDir()
	ports := harness.FreePorts(t, 3)
	return singleNode{dir, []string{
		"--data-dir", dir, "--id", "n1",
		"--raft-listen", ports[0], "--http-listen", ports[1], "--health-listen", ports[2],
		"--initial-cluster", fmt.Sprintf("id=n1,raft=%s,http=%s,health=%s", ports[0], ports[1], ports[2]),
	}}
}

// start runs the node for the rest of the test and waits for its sockets. The test must not be
// parallel, because package cli modifies its global help flag while it parses arguments.
func (n singleNode) start(t *testing.T, extraFlags ...string) {
	t.Helper()
	args := append([]string{"dengine-node"}, n.flags...)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- run(ctx, append(args, extraFlags...), io.Discard, io.Discard, nil) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("node failed: %v", err)
		}
	})

	harness.Eventually(t, "the node's sockets", func() error {
		if _, err := os.Stat(filepath.Join(n.dir, admin.KVSocket)); err != nil {
			return err
		}
		return admin.NewClient(n.dir, nil).Members(ctx, nil)
	})
}

func TestRestoreCanReplaceOrCopyOriginalCluster(t *testing.T) {
	original := newSingleNode(t)
	original.start(t)
	mustPipeThrough(t, "", "kv", "put", "--at", original.dir, "--ttl", "1h", "colour", "blue")

	for _, tt := range []struct {
		name, format    string
		asCopy, running bool
		wantOutput      string
	}{
		{"successor", "binary", false, false, "supersedes"},
		{"successor on a running node", "json", false, true, "supersedes"},
		{"copy", "binary", true, false, "independent copy"},
		{"copy from JSON", "json", true, false, "independent copy"},
		{"copy on a running node", "binary", true, true, "independent copy"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			saved := mustPipeThrough(t, "", "backup", "--at", original.dir, "--format", tt.format, "--out", "-")
			_, info, err := backup.ReadState(strings.NewReader(saved))
			if err != nil {
				t.Fatalf("parsing the backup written to stdout: %v", err)
			}

			n := newSingleNode(t)
			if tt.running {
				n.start(t, "--initial-cluster-state", "existing")
			}
			args := append([]string{"restore", fmt.Sprint("--copy=", tt.asCopy), fmt.Sprint("--supersede=", !tt.asCopy), "-"}, n.flags...)
			if out := mustPipeThrough(t, saved, args...); !strings.Contains(out, tt.wantOutput) {
				t.Errorf("restore command's output = %q, want it to contain %q", out, tt.wantOutput)
			}
			if !tt.running {
				n.start(t)
			}

			if got := mustPipeThrough(t, "", "kv", "get", "--at", n.dir, "colour"); strings.TrimSpace(got) != "blue" {
				t.Errorf("restored value = %q, want blue", got)
			}
			if got := mustPipeThrough(t, "", "backup", "--at", n.dir, "--format", "json"); !strings.Contains(got, `"ttl":`) {
				t.Errorf("restored data = %s, want a key with a TTL", got)
			}

			identity, err := os.ReadFile(filepath.Join(n.dir, "node.json"))
			if err != nil {
				t.Fatal(err)
			}
			for what, text := range map[string]string{"ID": info.Cluster, "key": info.Lineage[0].Key} {
				if got, want := bytes.Contains(identity, []byte(text)), !tt.asCopy; got != want {
					t.Errorf("the restored node.json contains the original cluster's %s: got %t, want %t", what, got, want)
				}
			}
		})
	}
}

func TestRestoreNeverGuessesWhetherToSupersede(t *testing.T) {
	original := newSingleNode(t)
	original.start(t)
	mustPipeThrough(t, "", "kv", "put", "--at", original.dir, "colour", "blue")
	asJSON := mustPipeThrough(t, "", "backup", "--at", original.dir, "--format", "json")
	running := newSingleNode(t)
	running.start(t, "--initial-cluster-state", "existing")
	stopped := newSingleNode(t)

	for name, saved := range map[string]string{
		"binary":      mustPipeThrough(t, "", "backup", "--at", original.dir),
		"JSON":        asJSON,
		"edited JSON": "\ufeff" + strings.ReplaceAll(asJSON, `,"`, ",\r\n  \""),
	} {
		file := filepath.Join(running.dir, admin.BackupFile)
		if err := os.WriteFile(file, []byte(saved), 0o600); err != nil {
			t.Fatal(err)
		}

		for _, flags := range [][]string{nil, {"--copy=false"}, {"--copy", "--supersede"}} {
			for _, n := range []singleNode{stopped, running} {
				args := slices.Concat([]string{"dengine-node", "restore"}, flags, n.flags, []string{file})
				err := run(t.Context(), args, io.Discard, io.Discard, nil)
				checkError(t, fmt.Sprint(name, flags), err, relationAdvice)
			}
		}
		for query, want := range map[string]string{
			"":                 "add ?copy to leave it alone, or ?supersede",
			"?supersede=false": "must be true",
			"?copy&supersede":  "either copy or supersede",
		} {
			err := admin.NewClient(running.dir, nil).Do(t.Context(), http.MethodPost, admin.PathRestore+query, nil)
			checkError(t, name+" to "+admin.PathRestore+query, err, want)
		}
	}

	if files := harness.ReadDir(t, stopped.dir); len(files) > 0 {
		t.Errorf("the refused restores left %d files in the data directory, want none", len(files))
	}
	mustPipeThrough(t, asJSON, "restore", "--copy", "--data-dir", running.dir) // fails unless the node is still empty
}

func TestInterruptedRestoreOrRecoveryChangesNothing(t *testing.T) {
	saved := filepath.Join(t.TempDir(), "backup")
	if err := os.WriteFile(saved, []byte(`{"key":"a","value":"1"}`+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	n := newSingleNode(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	wantNoChange := func(args ...string) {
		t.Helper()
		identity := filepath.Join(n.dir, "node.json")
		before, _ := os.ReadFile(identity) // missing until a restore succeeds

		err := run(ctx, slices.Concat([]string{"dengine-node"}, args, n.flags), io.Discard, io.Discard, nil)

		if got, want := fmt.Sprint(err), "nothing was changed"; got != want {
			t.Errorf("%q: error = %q, want %q", args, got, want)
		}
		if after, _ := os.ReadFile(identity); !bytes.Equal(before, after) {
			t.Errorf("%q created a new cluster", args)
		}
	}

	wantNoChange("restore", saved)
	wantNoChange("restore", "--copy", saved)
	mustPipeThrough(t, "", append([]string{"restore", saved}, n.flags...)...)
	wantNoChange("recover", "--yes")
}

func TestInterruptedRestoreIsNotSentToRunningNode(t *testing.T) {
	t.Parallel()
	src, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer src.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	dir := t.TempDir()
	err = restoreViaNode(ctx, admin.NewClient(dir, nil), dir, src, backup.Successor, io.Discard, io.Discard)

	checkError(t, "interrupted restore", err, "nothing was changed")
}

func TestConfirmationPromptCanBeInterrupted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		if got := readLine(ctx, strings.NewReader("yes\n")); got != "yes" {
			t.Errorf("answer = %q, want yes", got)
		}

		silent, _ := io.Pipe()
		defer silent.Close()
		cancel()
		if got := readLine(ctx, silent); got != "" {
			t.Errorf("answer after an interrupt = %q, want none", got)
		}
	})
}

func TestDoctorCommandTreatsDashAsStdinOrStdout(t *testing.T) {
	n := newSingleNode(t)
	n.start(t)
	mustPipeThrough(t, "", "kv", "put", "--at", n.dir, "colour", "blue") // waits for the election

	// Ignore the exit status, which depends on what doctor finds on this machine.
	saved, _ := pipeThrough(t, "", "doctor", "--at", n.dir, "--save", "-")
	if !json.Valid([]byte(saved)) {
		t.Fatalf("doctor --save - printed %q, want only JSON", saved)
	}
	report, _ := pipeThrough(t, saved, "doctor", "--from", "-")
	if !strings.Contains(report, "members") {
		t.Errorf("doctor --from - printed %q, want a report", report)
	}
}

func TestCertsCommandRejectsDashAsOutputDirectory(t *testing.T) {
	t.Parallel()
	if _, err := pipeThrough(t, "", "certs", "--out", "-", "n1=127.0.0.1"); err == nil {
		t.Error("certs --out - succeeded, want an error")
	}
}

func TestOnlyMemberWhoseNameSortsFirstMayRestore(t *testing.T) {
	t.Parallel()
	for name, wantErr := range map[string]string{
		"n10":   "",
		"n9":    "restore on n10 only", // listed first
		"n1":    "restore on n10 only", // sorts first, but is not an initial member
		"check": "",                    // not a member
	} {
		cfg := consensus.Config{
			Name:           name,
			DataDir:        "data",
			InitialCluster: []consensus.Member{{Name: "n9"}, {Name: "n10"}, {Name: "n11"}},
			FutureMembers:  []consensus.Member{{Name: "n1"}},
		}
		checkError(t, "restore on "+name, checkRestoreTarget(cfg, false, false), wantErr)
		checkError(t, "restore --copy on "+name, checkRestoreTarget(cfg, true, false), wantErr)
	}
}

// A relative data directory is resolved from wherever restore runs, which may not be where the node does.
func TestRestorePrintsFullPath(t *testing.T) {
	t.Parallel()
	out := mustPipeThrough(t, `{"key":"a","value":"1"}`+"\n", "restore", "--copy", "--id", "n1", "--data-dir", "data")

	if want := regexp.MustCompile(` in /\S+/data, restored`); !want.MatchString(out) {
		t.Errorf("output = %q, want a match for %q", out, want)
	}
}

// An operator compares the survivors by declining recover on each, often as root.
func TestDeclinedRecoverChangesNoFile(t *testing.T) {
	n := newSingleNode(t)
	mustPipeThrough(t, `{"key":"a","value":"1"}`, append([]string{"restore"}, n.flags...)...)
	endPath := filepath.Join(n.dir, "log.end")
	laggingEnd := harness.ReadDir(t, n.dir)["log.end"]
	t.Run("run the node", func(t *testing.T) {
		n.start(t)
		mustPipeThrough(t, "", "kv", "put", "--at", n.dir, "b", "2")
	})

	// Leave everything that a start would clean up after a power failure.
	if err := os.WriteFile(endPath, laggingEnd.Data, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"snapshots/1-2-1700000000000.tmp", ".dengine-successor", "raft.db.shorter"} {
		if err := os.Mkdir(filepath.Join(n.dir, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	before := modificationTimes(t, n.dir)
	var out strings.Builder
	err := run(t.Context(), append([]string{"dengine-node", "recover"}, n.flags...), &out, io.Discard, nil)

	checkError(t, "recover", err, "nothing was changed")
	checkOutput(t, "recover", out.String(), "has 2 keys")
	if diff := cmp.Diff(before, modificationTimes(t, n.dir)); diff != "" {
		t.Errorf("modification times (-before +after):\n%s", diff)
	}
}

// modificationTimes returns when dir and everything in it but the lock file were last modified.
func modificationTimes(t *testing.T, dir string) map[string]time.Time {
	t.Helper()
	times := make(map[string]time.Time)
	err := filepath.Walk(dir, func(path string, info os.FileInfo, err error) error {
		if err == nil && info.Name() != "LOCK" {
			times[path] = info.ModTime()
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return times
}

func TestOnlyConfirmedRecoverFinishesInterruptedOne(t *testing.T) {
	n := newSingleNode(t)
	mustPipeThrough(t, `{"key":"a","value":"1"}`, append([]string{"restore"}, n.flags...)...)
	successor := filepath.Join(n.dir, "successor")
	if err := errors.Join(os.Mkdir(successor, 0o700), os.Rename(filepath.Join(n.dir, "node.json"), filepath.Join(successor, "node.json"))); err != nil {
		t.Fatal(err)
	}

	before := modificationTimes(t, n.dir)
	err := run(t.Context(), append([]string{"dengine-node", "recover"}, n.flags...), io.Discard, io.Discard, nil)
	checkError(t, "recover", err, "start the node to finish it")
	if diff := cmp.Diff(before, modificationTimes(t, n.dir)); diff != "" {
		t.Errorf("modification times (-before +after):\n%s", diff)
	}

	checkOutput(t, "recover --yes", mustPipeThrough(t, "", append([]string{"recover", "--yes"}, n.flags...)...), "has 1 key")
}
