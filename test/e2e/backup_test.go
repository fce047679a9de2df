package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

func TestBackupIsRestorableWhereverStderrGoes(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 1, NoLB: true})
	c.Put("a", "1")
	const summary, warning = ": 1 key\n", "warning: this backup may be stale"

	for _, tt := range []struct{ args, wantOutput string }{
		{">file 2>&1", ""},
		{">file 2>&1 --format json", ""},
		{">file 2>&1 --stale", ""},
		{">>file 2>>file", ""},
		{"2>&1 | cat >file", ""},
		{"--out /dev/stdout 2>&1 | cat >file", ""},

		// These streams could be merged later, as by ssh.
		{">file", ""},
		{">file --stale", ""},
		{"--out - | cat >file", ""},
		{"--out /dev/stdout >file", ""},
		{"--out /dev/stderr 2>file", ""},

		{"--out file 2>&1", summary},
		{"--out file --stale 2>&1", warning},

		{">file 2>/dev/full", ""},
		{"--out file --stale 2>/dev/full", ""},
	} {
		t.Run(tt.args, func(t *testing.T) {
			dir := t.TempDir()
			cmd := exec.CommandContext(t.Context(), "sh", "-c", `"$0" backup --at "$1" `+tt.args,
				filepath.Join(harness.Programs(t), "dengine-node"), c.Leader().Dir)
			cmd.Dir = dir

			out, err := cmd.CombinedOutput()
			if err != nil {
				t.Errorf("backup: %v\n%s", err, out)
			}
			if tt.wantOutput == "" && len(out) > 0 {
				t.Errorf("backup printed %q, want nothing", out)
			}
			if !strings.Contains(string(out), tt.wantOutput) {
				t.Errorf("backup printed %q, want it to contain %q", out, tt.wantOutput)
			}
			checkRestorable(t, filepath.Join(dir, "file"))
		})
	}
}

// Without --at, the command says which node it has found. It only looks on the default ports, so
// this test needs a host of its own.
func TestBackupOfDiscoveredNodeIsRestorable(t *testing.T) {
	t.Parallel()
	host := harness.StartHosts(t, "", map[string]string{"desk": "10.0.0.99"})["desk"]
	install := exec.Command("cp", filepath.Join(harness.Programs(t), "dengine-node"), host.Path("/usr/local/bin"))
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("install dengine-node: %v\n%s", err, out)
	}

	host.Run(t, "root", []string{"dengine-node", "--cluster", "localhost", "--data-dir", "/tmp/n1"})
	harness.Until(t, "backup finds the node and says so", func() bool {
		out, err := host.Command("dengine-node backup --out /tmp/first").CombinedOutput()
		return err == nil && strings.Contains(string(out), "using --at /tmp/n1")
	})

	out, err := host.Command("dengine-node backup >/tmp/file").CombinedOutput()
	if err != nil {
		t.Fatalf("backup: %v\n%s", err, out)
	}
	if len(out) > 0 {
		t.Errorf("backup to stdout printed %q, want nothing", out)
	}
	checkRestorable(t, host.Path("/tmp/file"))
}

// If the command replaced the file instead, an rclone mount would store the empty one that the shell
// has opened.
func TestBackupToInheritedDescriptorIsWrittenInPlace(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 1, NoLB: true})
	c.Put("a", "1")

	for _, args := range []string{"/dev/stdout >file", "/dev/fd/3 3>file", "file >file"} {
		t.Run(args, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "sh", "-c", `: >file && ln file opened && "$0" backup --at "$1" --out `+args,
				filepath.Join(harness.Programs(t), "dengine-node"), c.Leader().Dir)
			cmd.Dir = t.TempDir()

			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("backup: %v\n%s", err, out)
			}
			checkRestorable(t, filepath.Join(cmd.Dir, "opened"))
		})
	}
}

func TestBackupIsNotAppendedToOtherOutput(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 1, NoLB: true})
	c.Put("a", "1")
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `{ echo nohup: ignoring input; "$0" backup --at "$1"; } >file`,
		filepath.Join(harness.Programs(t), "dengine-node"), c.Leader().Dir)
	cmd.Dir = t.TempDir()

	out, err := cmd.CombinedOutput()

	if err == nil {
		t.Error("backup succeeded, want an error")
	}
	if want := "is not empty"; !strings.Contains(string(out), want) {
		t.Errorf("backup printed %q, want it to contain %q", out, want)
	}
}

// Some network file systems accept every write and fsync, and only report a failed upload at close.
func TestErrorAtCloseFailsCommand(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)
	c := harness.Start(t, harness.Options{Nodes: 1, NoLB: true})
	c.Put("a", "1")

	wantFailure := func(t *testing.T, disk *powerdisk.Disk, args string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-c", `cd "$1" && "$0" `+args+` --at "$2"`,
			filepath.Join(harness.Programs(t), "dengine-node"), disk.Path(), c.Leader().Dir)

		out, err := cmd.CombinedOutput()
		if status := cmd.ProcessState.ExitCode(); status != 1 {
			t.Errorf("exit status = %d (%v), want 1", status, err)
		}
		if want := `close \S+: input/output error`; !regexp.MustCompile(want).Match(out) {
			t.Errorf("output = %q, want a match for %q", out, want)
		}
	}

	for _, args := range []string{"backup >file", "kv list --json >file"} {
		t.Run(args, func(t *testing.T) {
			disk := powerdisk.New(t)
			disk.FailClose("^file$")
			wantFailure(t, disk, args)
		})
	}

	// These use durable.Write, which must not replace the old file. It holds an earlier backup, because
	// backup would save beside anything else.
	earlier, err := exec.CommandContext(t.Context(), filepath.Join(harness.Programs(t), "dengine-node"), "backup", "--at", c.Leader().Dir).Output()
	if err != nil {
		t.Fatal(err)
	}
	old := string(earlier)
	c.Put("a", "2")

	for _, args := range []string{"backup --out file", "doctor --save file"} {
		t.Run(args, func(t *testing.T) {
			disk := powerdisk.New(t)
			file := filepath.Join(disk.Path(), "file")
			if err := os.WriteFile(file, earlier, 0o600); err != nil {
				t.Fatal(err)
			}

			disk.FailClose("file$")
			wantFailure(t, disk, args)

			if got := string(disk.Contents(file)); got != old {
				t.Errorf("file contains %.120q, want %.120q", got, old)
			}
			if entries, _ := os.ReadDir(disk.Path()); len(entries) != 1 {
				t.Errorf("the directory contains %v, want no partial file", entries)
			}
		})
	}
}

func checkRestorable(t *testing.T, backup string) {
	t.Helper()
	if out, err := runNodeCommand(t, "restore", "--copy", "--id", "check", "--data-dir", t.TempDir(), backup); err != nil {
		t.Errorf("restore: %v\n%s", err, out)
	}
}
