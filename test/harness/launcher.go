package harness

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

// A Launcher runs dengine-up and its subcommands against a single cluster. It has its own ports and
// temporary directory, which are reused across restarts.
type Launcher struct {
	Path   string  // path to the dengine-up binary
	Dir    string  // passed as TMPDIR
	Offset int     // passed as --port-offset
	Stdout *Buffer // output from the most recent run
	Stderr *Buffer // error output from the most recent run

	t    T
	cmd  *exec.Cmd
	done chan struct{} // closed when cmd exits
}

// NewLauncher returns an unstarted Launcher that uses the binaries in the given directory.
func NewLauncher(t T, programs string) *Launcher {
	t.Helper()
	return &Launcher{Path: filepath.Join(programs, "dengine-up"), Dir: ShortTempDir(t), Offset: LauncherOffset(t), t: t}
}

// Up starts dengine-up and waits for the cluster to be ready. It retries on different ports if
// another process grabs one of them first.
func Up(t T, args ...string) *Launcher {
	t.Helper()
	for range 5 {
		l := NewLauncher(t, Programs(t))
		l.Start(args...)
		if l.waitReadyOrExit() {
			return l
		}
		if !strings.Contains(l.Stderr.String(), "in use") {
			t.Fatalf("dengine-up exited: %s", l.Stderr)
		}
	}

	t.Fatal("dengine-up failed with a port conflict on every attempt")
	return nil
}

// LauncherOffset reserves all the ports that dengine-up needs and returns the corresponding port
// offset. See FreePorts for how long the reservation lasts.
func LauncherOffset(t T) int {
	t.Helper()
	return FreeOffset(t, 9, 8080, 9080, 10000)
}

// ShortTempDir is like T.TempDir, but returns a path that is short enough for a Unix socket.
func ShortTempDir(t T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "up-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// Command returns a dengine-up command that targets this cluster.
func (l *Launcher) Command(args ...string) *exec.Cmd {
	return l.withEnv(exec.Command(l.Path, slices.Concat(args, []string{"--port-offset", fmt.Sprint(l.Offset)})...))
}

// Shell returns a command that runs line in a shell, for example to try a command printed by
// dengine-up.
func (l *Launcher) Shell(line string) *exec.Cmd {
	return l.withEnv(exec.Command("sh", "-c", line))
}

func (l *Launcher) withEnv(cmd *exec.Cmd) *exec.Cmd {
	cmd.Env = append(CleanEnv(l.Dir), "TMPDIR="+l.Dir, "XDG_RUNTIME_DIR=")
	return cmd
}

// Run runs a dengine-up subcommand against this cluster and returns its output and exit code.
func (l *Launcher) Run(args ...string) (stdout, stderr string, code int) {
	l.t.Helper()
	cmd := l.Command(args...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		l.t.Fatal(err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

// Start starts dengine-up without waiting for the cluster to be ready. The process is killed when
// the test finishes.
func (l *Launcher) Start(args ...string) {
	l.t.Helper()
	l.StartCommand(l.Command(args...))
}

// StartCommand is like Start, but takes a command that the caller obtained from Command and
// customised. If cmd.Stdout is already set, l.Stdout remains empty.
func (l *Launcher) StartCommand(cmd *exec.Cmd) {
	l.t.Helper()
	stdout, stderr := &Buffer{}, &Buffer{}
	if cmd.Stdout == nil {
		cmd.Stdout = stdout
	}
	cmd.Stderr = stderr
	cmd.WaitDelay = WaitTimeout
	if err := cmd.Start(); err != nil {
		l.t.Fatal(err)
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = cmd.Wait() // the exit code is available from ProcessState
	}()
	l.t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may already have exited
		<-done
		if l.t.Failed() {
			l.t.Logf("stdout of dengine-up:\n%s\nstderr:\n%s", stdout, stderr)
		}
	})

	l.Stdout, l.Stderr = stdout, stderr
	l.cmd, l.done = cmd, done
}

// WaitReady waits for the cluster to be ready. It fails the test if dengine-up exits first.
func (l *Launcher) WaitReady() {
	l.t.Helper()
	if !l.waitReadyOrExit() {
		l.t.Fatalf("dengine-up exited: %s", l.Stderr)
	}
}

// waitReadyOrExit waits until the cluster is ready or dengine-up exits. It reports whether
// dengine-up is still running.
func (l *Launcher) waitReadyOrExit() bool {
	l.t.Helper()
	Until(l.t, "dengine-up to become ready or exit", func() bool {
		return !l.Running() || strings.Contains(l.Stdout.String(), " ready after ")
	})
	return l.Running()
}

// WaitForLine waits for dengine-up to print a line that matches pattern, and returns that line.
func (l *Launcher) WaitForLine(pattern string) string {
	l.t.Helper()
	re := regexp.MustCompile("(?m)^.*" + pattern + ".*$")
	Until(l.t, "dengine-up to print "+pattern, func() bool { return re.MatchString(l.Stdout.String()) })
	return re.FindString(l.Stdout.String())
}

// Row returns the command or address from the named row of the table that dengine-up prints at
// startup.
func (l *Launcher) Row(name string) string {
	l.t.Helper()
	prefix := "  " + name + "  "
	return strings.TrimSpace(strings.TrimPrefix(l.WaitForLine("^"+prefix), prefix))
}

// PID returns dengine-up's process ID.
func (l *Launcher) PID() int { return l.cmd.Process.Pid }

// Signal sends s to dengine-up if it is still running.
func (l *Launcher) Signal(s os.Signal) {
	_ = l.cmd.Process.Signal(s) // only fails if the process has exited
}

// Running reports whether dengine-up is still running. It must not be called before Start.
func (l *Launcher) Running() bool {
	select {
	case <-l.done:
		return false
	default:
		return true
	}
}

// Wait waits for dengine-up to exit and returns its exit code, or -1 if it was killed by a signal.
func (l *Launcher) Wait() int {
	l.t.Helper()
	stopped := func() bool { return !l.Running() }
	if !Within(WaitTimeout, stopped) {
		l.Signal(syscall.SIGQUIT) // dump its goroutine stacks
		Within(WaitTimeout, stopped)
		l.t.Fatal("timed out waiting for dengine-up to exit")
	}
	return l.cmd.ProcessState.ExitCode()
}

// Down runs "dengine-up down" and checks that both it and the original process exit successfully.
func (l *Launcher) Down() {
	l.t.Helper()
	if _, stderr, code := l.Run("down"); code != 0 {
		l.t.Fatalf("dengine-up down exited with code %d, want 0; stderr: %q", code, stderr)
	}
	if code := l.Wait(); code != 0 {
		l.t.Errorf("dengine-up exited with code %d on shutdown, want 0", code)
	}
}
