package process

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// slowExitScript simulates a slow shutdown. After SIGTERM, it waits for a file named "go" before
// exiting.
const slowExitScript = `trap 'touch stopping; until test -e go; do sleep 0.01; done; touch saved; exit' TERM
echo $$ >pid
while true; do sleep 0.01; done
`

// startWrapped runs slowExitScript under a wrapper shell, prepending prefix to its command. It
// returns the script's working directory and PID.
func startWrapped(t *testing.T, prefix string) (run *Run, dir string, pid int) {
	t.Helper()
	dir = t.TempDir()
	spawner := NewSpawner(zap.NewNop())
	t.Cleanup(spawner.Close)
	child := spawner.NewChild("n1", func() {}, func(Result) {})
	child.SetProgram(plan.Program{
		Path:    "/bin/sh",
		Args:    []string{"-c", `cd "$1" && ` + prefix + ` sh -c "$2"; echo ended`, "sh", dir, slowExitScript},
		LogFile: filepath.Join(dir, "log"),
	})

	run, err := child.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { run.Kill(Killed) })

	harness.Until(t, "the program has started", func() bool {
		text, _ := os.ReadFile(filepath.Join(dir, "pid"))
		pid, _ = strconv.Atoi(strings.TrimSpace(string(text)))
		return pid != 0
	})
	return run, dir, pid
}

func exists(dir, name string) bool {
	_, err := os.Stat(filepath.Join(dir, name))
	return err == nil
}

// A program started by a wrapper receives signals and its full grace period, even if it is in a
// separate process group.
func TestSignalsReachProgramBehindWrapperScript(t *testing.T) {
	t.Parallel()
	for _, prefix := range []string{"", "setsid"} {
		t.Run("Stop waits for a clean exit "+prefix, func(t *testing.T) {
			t.Parallel()
			run, dir, pid := startWrapped(t, prefix)

			graceful := make(chan bool, 1)
			go func() { graceful <- run.Stop(time.Minute, nil) }()
			harness.Until(t, "the program is stopping and its wrapper has exited", func() bool {
				return run.Exited.Err() != nil || (exists(dir, "stopping") && !harness.Alive(run.PID))
			})
			if err := os.WriteFile(filepath.Join(dir, "go"), nil, 0o600); err != nil {
				t.Fatal(err)
			}

			if !<-graceful {
				t.Error("Stop reported a forced kill, want a clean exit within the grace period")
			}
			if !exists(dir, "saved") {
				t.Error("the program did not get to finish its SIGTERM handler")
			}
			if harness.Alive(pid) {
				t.Error("the program is still running after Stop")
			}
		})

		t.Run("Stop kills after the grace period "+prefix, func(t *testing.T) {
			t.Parallel()
			run, _, pid := startWrapped(t, prefix)

			if run.Stop(100*time.Millisecond, nil) {
				t.Error("Stop reported a clean exit, want a forced kill after the grace period")
			}
			if harness.Alive(pid) {
				t.Error("the program is still running after Stop")
			}
		})

		t.Run("Kill skips SIGTERM "+prefix, func(t *testing.T) {
			t.Parallel()
			run, dir, pid := startWrapped(t, prefix)

			run.Kill(Killed)
			if harness.Alive(pid) {
				t.Error("the program is still running after Kill")
			}
			if exists(dir, "stopping") {
				t.Error("the program received SIGTERM, want only SIGKILL")
			}
		})
	}
}
