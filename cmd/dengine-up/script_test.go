package main_test

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// A script can start a cluster in the background, use it and shut it down.
func TestDetachFlagRunsClusterInBackground(t *testing.T) {
	t.Parallel()
	up := newLauncher(t)

	var out, stderr string
	code := 1
	for i := 0; i < 5 && code != 0; i++ { // retry in case another test grabs one of the ports
		up.Offset = harness.LauncherOffset(t)
		out, stderr, code = up.Run("--detach") // blocks until the background process closes stdout and stderr
		if code != 0 && !strings.Contains(stderr, "in use") {
			break
		}
	}
	if code != 0 {
		t.Fatalf("--detach: exit code = %d, want 0\nstdout: %s\nstderr: %s", code, out, stderr)
	}
	t.Cleanup(func() { up.Run("down") })

	wantEmpty(t, "--detach: stderr", stderr)
	wantContains(t, "--detach: stdout", out, "3 nodes are ready after")
	if strings.Contains(out, "Ctrl-C") {
		t.Errorf("--detach: stdout = %q, want no mention of Ctrl-C", out)
	}

	out, _ = runCommand(t, up, 0, "wait")
	wantContains(t, "wait: stdout", out, "is the leader in term")

	raw, _, _ := up.Run("status", "--json")
	var s struct{ Dir string }
	if err := json.Unmarshal([]byte(raw), &s); err != nil {
		t.Fatal(err)
	}
	pids := childPIDs(t, up)
	up.Run("kill", "n2")
	harness.Until(t, "the kill to appear in the event log", func() bool {
		log, _ := os.ReadFile(filepath.Join(s.Dir, "logs", "dengine-up.log"))
		return strings.Contains(string(log), "n2 was killed by `dengine-up kill n2`")
	})

	runCommand(t, up, 0, "down")
	wantCleanedUp(t, up, pids)
}

// A lock held by the calling script must be released when the script exits, even though the cluster
// keeps running.
func TestDetachFlagClosesInheritedFileDescriptors(t *testing.T) {
	t.Parallel()
	up := newLauncher(t)
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()

	cmd := up.Command("--detach", "--nodes", "1")
	cmd.ExtraFiles = []*os.File{writer, writer, nil, writer}
	out, err := cmd.CombinedOutput()
	writer.Close()
	if err != nil {
		t.Fatalf("dengine-up --detach failed: %v; output: %s", err, out)
	}
	defer up.Run("down")

	if err := reader.SetReadDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(reader); err != nil {
		t.Errorf("background cluster kept an inherited pipe open: read returned %v, want EOF", err)
	}
}

func TestClusterGetsNewIdentityWhenRestoredFromStdin(t *testing.T) {
	t.Parallel()
	const backup = `{"dengine_backup":1,"keys":1,"lineage":[{"cluster":"production","key":"production-key"}]}
{"key":"colour","value":"blue"}`
	dir := t.TempDir()
	up := newLauncher(t)
	cmd := up.Command("--detach", "--nodes", "1", "--data-dir", dir, "--restore", "-")
	cmd.Stdin = strings.NewReader(backup)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("restoring a backup from stdin failed: %v; output: %s", err, out)
	}
	defer up.Run("down")

	identity, err := os.ReadFile(filepath.Join(dir, "n1", "node.json"))
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(identity), "production") {
		t.Errorf("node.json after restoring a backup = %s, want no trace of the original cluster", identity)
	}
}

func TestStartupErrorIsPrintedOnceWithDetachFlag(t *testing.T) {
	t.Parallel()
	up := newLauncher(t)

	out, stderr := runCommand(t, up, 1, "--detach", "--node-arg=--bogus")

	wantEmpty(t, "stdout", out)
	if got := strings.Count(stderr, "dengine-up: "); got != 1 {
		t.Errorf("dengine-up printed %d error messages for one failed start, want 1:\n%s", got, stderr)
	}
	wantCleanedUp(t, up, nil)
}

// If the cluster is stopped before it becomes ready, --detach must fail so that the calling script
// does not carry on.
func TestDetachingFailsIfClusterIsStoppedDuringStartup(t *testing.T) {
	t.Parallel()
	up := newLauncher(t)
	exitCode := make(chan int)
	go func() {
		_, _, code := up.Run("--detach", "--node-cmd=sleep 1h")
		exitCode <- code
	}()

	harness.Until(t, "the down command to stop the cluster", func() bool {
		out, _, _ := up.Run("down")
		return out == "cluster stopped\n"
	})

	if code := <-exitCode; code != 1 {
		t.Errorf("--detach exited with code %d when the cluster was stopped during startup, want 1", code)
	}
	wantCleanedUp(t, up, nil)
}

// The network fault commands only accept node names. For a cluster without relays, see
// TestCommandsReportLossOfQuorum.
func TestNetworkFaultsCanBeInjectedAndHealed(t *testing.T) {
	t.Parallel()
	harness.RequireAddress(t, "127.0.0.2")
	up := harness.Up(t, "--faults")

	for args, wantErr := range map[string]string{
		"partition":       "usage: partition NAME…",
		"partition lb":    "lb is the balancer",
		"partition n1 n9": `"n9"`,
		"slow n1 --by 0s": "must be greater than 0",
	} {
		out, stderr := runCommand(t, up, 1, strings.Fields(args)...)
		wantEmpty(t, args+": stdout", out)
		wantContains(t, args+": stderr", stderr, wantErr)
	}

	out, _ := runCommand(t, up, 0, "slow", "n1", "n2", "--by", "20ms")
	wantPrefix(t, "slow: stdout", out, "each round trip to n1 and n2 takes 20ms longer\n")
	out, _, _ = up.Run("status")
	wantContains(t, "status output after adding latency", out, "each round trip to n2 takes 20 ms longer")

	runCommand(t, up, 0, "heal")
	if got := fmt.Sprint(up.Run("status")); strings.Contains(got, "longer") {
		t.Errorf("status output after healing the network = %q, want no added latency", got)
	}
}
