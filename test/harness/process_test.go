package harness_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// parentDirEnv is the environment variable that makes the test binary start a child in the given
// directory and then block.
const parentDirEnv = "HARNESS_TEST_PARENT"

func TestChildProcessesDieWithTheirParent(t *testing.T) {
	if runtime.GOOS != "linux" {
		harness.Skip(t, "only Linux kills a child when its parent exits")
	}
	if dir := os.Getenv(parentDirEnv); dir != "" {
		harness.StartProcess(t, dir, "/bin/sh", []string{"-c", "echo $$ >child; exec sleep 600"})
		select {}
	}
	t.Parallel()

	dir := t.TempDir()
	parent := exec.Command(os.Args[0], "-test.run", "^TestChildProcessesDieWithTheirParent$")
	parent.Env = append(os.Environ(), parentDirEnv+"="+dir)
	if err := parent.Start(); err != nil {
		t.Fatal(err)
	}

	pid := 0
	harness.Eventually(t, "the child to write its PID", func() error {
		b, err := os.ReadFile(filepath.Join(dir, "child"))
		if err != nil {
			return err
		}
		pid, err = strconv.Atoi(strings.TrimSpace(string(b)))
		return err
	})

	if err := parent.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = parent.Wait() // fails because we killed it
	harness.Eventually(t, "the child to exit", func() error {
		if err := syscall.Kill(pid, 0); !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("kill(pid, 0) = %w, want ESRCH", err)
		}
		return nil
	})
}

func TestCleanupsRunEvenIfProgramFails(t *testing.T) {
	var out bytes.Buffer
	var order []string
	var dir string
	code := harness.Main(&out, func(p *harness.Program) {
		p.Cleanup(func() { order = append(order, "outer") })
		failure := p.Run("part", func(p *harness.Program) {
			dir = p.TempDir()
			p.Cleanup(func() { order = append(order, "inner") })
			p.Fatalf("broke at %d", 7)
		})
		if want := "broke at 7"; failure != want {
			t.Errorf("Run returned the failure message %q, want %q", failure, want)
		}
		if p.Failed() {
			t.Error("the whole program failed, want only its subtask to fail")
		}
		p.Errorf("deliberate failure")
	})

	if code != 1 {
		t.Errorf("exit code of a failed program = %d, want 1", code)
	}
	if got, want := strings.Join(order, " "), "inner outer"; got != want {
		t.Errorf("cleanup order = %q, want %q", got, want)
	}
	if !strings.Contains(out.String(), "part: broke at 7") {
		t.Errorf("output = %q, want it to contain \"part: broke at 7\"", out.String())
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("temporary directory %s was not removed (Stat error: %v)", dir, err)
	}
}

// On SIGTERM, Main must stop its child processes and return even if the body is blocked.
func TestInterruptStopsChildProcesses(t *testing.T) {
	started := make(chan *harness.Process, 1)
	forever := make(chan struct{})
	code := harness.Main(&bytes.Buffer{}, func(p *harness.Program) {
		p.Run("part", func(p *harness.Program) {
			started <- harness.StartProcess(p, p.TempDir(), "/bin/sleep", []string{"600"})
			if err := syscall.Kill(os.Getpid(), syscall.SIGTERM); err != nil {
				t.Error(err)
			}
			<-forever
		})
	})

	child := <-started
	if code != 130 {
		t.Errorf("exit code after SIGTERM = %d, want 130", code)
	}
	if child.Running() {
		t.Error("child is still running after Main returned")
	}

	child.Start()
	if child.Running() {
		child.Kill()
		t.Error("Start launched a process after the interrupt")
	}
}

// Programs may print their version to either stdout or stderr, and some exit with an error
// afterwards.
func TestProgramVersionIsReadFromFirstOutputLine(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]string{
		"echo one; echo two":   "one",
		"echo three >&2":       "three",
		"echo ' four'; exit 1": "four",
	} {
		if got, err := harness.Version("sh", "-c", script); err != nil || got != want {
			t.Errorf("Version(%q) = %q, %v; want %q", script, got, err, want)
		}
	}

	if _, err := harness.Version("sh", "-c", "exit 1"); err == nil || !strings.Contains(err.Error(), "prints nothing") {
		t.Errorf("Version of a silent program: got %v, want a \"prints nothing\" error", err)
	}
	_, err := harness.Version("no-such-program")
	if err == nil || !strings.Contains(err.Error(), "no-such-program is not installed") {
		t.Errorf("Version of a missing program: got %v, want a \"not installed\" error", err)
	}
}
