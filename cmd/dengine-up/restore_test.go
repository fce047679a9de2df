package main_test

import (
	"strings"
	"testing"
)

func TestWarningsFromRestoreAreShown(t *testing.T) {
	t.Parallel()
	up := newLauncher(t)
	cmd := up.Command("--detach", "--nodes", "1", "--data-dir", t.TempDir(), "--restore", "-")
	cmd.Stdin = strings.NewReader(`{"key":"big","value":"` + strings.Repeat("x", 1400_000) + `"}`)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("restoring a large value failed: %v; output: %s", err, out)
	}
	defer up.Run("down")

	if !strings.Contains(string(out), "--max-value-bytes") {
		t.Errorf("output = %s, want a warning that names --max-value-bytes", out)
	}
}
