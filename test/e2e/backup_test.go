package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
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

		{">file", summary},
		{"| cat >file", summary},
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
		out, err := host.Command("dengine-node backup >/dev/null").CombinedOutput()
		return err == nil && strings.Contains(string(out), "using --at /tmp/n1")
	})

	if err := host.Command("dengine-node backup >/tmp/file 2>&1").Run(); err != nil {
		t.Fatalf("backup: %v", err)
	}
	checkRestorable(t, host.Path("/tmp/file"))
}

func checkRestorable(t *testing.T, backup string) {
	t.Helper()
	if out, err := runNodeCommand(t, "restore", "--copy", "--id", "check", "--data-dir", t.TempDir(), backup); err != nil {
		t.Errorf("restore: %v\n%s", err, out)
	}
}
