package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestDoctorCommandReportsInjectedProblems(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NoLB: true, Faults: true, NodeArgs: stableLeaderArgs})
	file := filepath.Join(t.TempDir(), "answers.json")

	waitForReport := func(args []string, want ...string) {
		t.Helper()
		harness.Eventually(t, fmt.Sprintf("doctor %v to print %q", args, want), func() error {
			c.Put("secret", "confidential") // disk latency is only measured on writes
			cmd := exec.Command(filepath.Join(harness.FaultyPrograms(t), "dengine-node"), append([]string{"doctor"}, args...)...)
			out, err := cmd.CombinedOutput()
			for _, s := range want {
				if !strings.Contains(strings.Join(strings.Fields(string(out)), " "), s) {
					return fmt.Errorf("output does not contain %q:\n%s", s, out)
				}
			}

			found := strings.Contains(string(out), " ! ") || strings.Contains(string(out), `"findings"`)
			if found != (err != nil) {
				return fmt.Errorf("doctor returned %v, want it to fail if and only if it reports problems:\n%s", err, out)
			}
			return nil
		})
	}

	leader, followers := c.Leader(), c.Followers()
	atLeader := []string{"--at", leader.Health}
	// Don't require a clean report, since a busy machine can cause disk and timer warnings.
	waitForReport([]string{"--at", followers[0].Dir},
		"members 3 of 3 serving; "+leader.Name+" is the leader", "addresses all reachable", "settings consistent across members")

	followers[1].Stop()
	tokens := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(tokens, []byte("- - read: write:\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	followers[1].StartWith("--max-value-bytes", "2MiB", "--tokens", tokens)
	followers[0].InjectFault("slow 70ms")
	followers[0].InjectFault("clock 1h")
	waitForReport(append(atLeader, "--save", file),
		"! max_value_bytes differs: ", "2097152 ("+followers[1].Name, "! tokens differs: ", "none (",
		"! "+followers[0].Name+"'s disk is slow: log writes are taking ", "! "+followers[0].Name+"'s clock is 1h0m0s ahead of")

	followers[1].Stop()
	waitForReport(atLeader, "! "+followers[1].Name+" is not responding at "+followers[1].Health+": connection refused",
		"2 of 3 voters are up and have their data")

	// A node from another cluster that takes over a member's address must not be mistaken for that
	// member.
	ports := harness.FreePorts(t, 2)
	other := exec.Command(filepath.Join(harness.FaultyPrograms(t), "dengine-node"),
		"--id", followers[1].Name, "--data-dir", t.TempDir(), "--raft-listen", ports[0], "--http-listen", ports[1],
		"--health-listen", followers[1].Health,
		"--initial-cluster", "id="+followers[1].Name+",raft="+ports[0]+",http="+ports[1]+",health="+followers[1].Health)
	if err := other.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = other.Process.Kill(), other.Wait() }()
	waitForReport(atLeader, "! there are two clusters: one on ", "and one on "+followers[1].Name+" (")

	waitForReport([]string{"--from", file}, "! max_value_bytes differs: ", "is slow")
	waitForReport([]string{"--from", file, "--json"}, `"name": "settings", "findings": [ { "problem": "max_value_bytes differs: `)

	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for _, data := range []string{"secret", "confidential"} {
		if strings.Contains(string(text), data) {
			t.Errorf("saved report contains user data %q:\n%s", data, text)
		}
	}
}
