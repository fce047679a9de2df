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

// Launcher runs dengine-up, and its commands for the same cluster. It has ports and a temporary
// directory of its own, which stay the same when it is started again.
type Launcher struct {
	Path   string  // of the program dengine-up
	Dir    string  // its TMPDIR
	Offset int     // its --port-offset
	Stdout *Buffer // of the last start
	Stderr *Buffer // of the last start

	t    T
	cmd  *exec.Cmd
	done chan struct{} // closed when cmd has ended
}

// NewLauncher returns a Launcher for the programs in a directory, and starts nothing.
func NewLauncher(t T, programs string) *Launcher {
	t.Helper()
	return &Launcher{Path: filepath.Join(programs, "dengine-up"), Dir: ShortTempDir(t), Offset: LauncherOffset(t), t: t}
}

// Up starts dengine-up, and waits until its cluster is ready. If another program takes a port
// meanwhile, Up tries other ports.
func Up(t T, args ...string) *Launcher {
	t.Helper()
	for range 5 {
		l := NewLauncher(t, Programs(t))
		l.Start(args...)
		if l.becomesReady() {
			return l
		}
		if !strings.Contains(l.Stderr.String(), "in use") {
			t.Fatalf("dengine-up ended: %s", l.Stderr)
		}
	}
	t.Fatal("ports are taken again and again")
	return nil
}

// LauncherOffset returns a port offset at which the ports of a launcher's cluster are free. They
// are reserved as by FreePorts.
func LauncherOffset(t T) int {
	t.Helper()
	return FreeOffset(t, 9, 8080, 9080, 10000)
}

// ShortTempDir is T.TempDir with a path that is short enough for a Unix socket.
func ShortTempDir(t T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "up-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// Command returns a command of dengine-up for this cluster.
func (l *Launcher) Command(args ...string) *exec.Cmd {
	return l.inEnvironment(exec.Command(l.Path, slices.Concat(args, []string{"--port-offset", fmt.Sprint(l.Offset)})...))
}

// Shell returns a command that runs a line, such as one that dengine-up has printed, in a shell.
func (l *Launcher) Shell(line string) *exec.Cmd {
	return l.inEnvironment(exec.Command("sh", "-c", line))
}

func (l *Launcher) inEnvironment(cmd *exec.Cmd) *exec.Cmd {
	cmd.Env = append(QuietEnv(l.Dir), "TMPDIR="+l.Dir, "XDG_RUNTIME_DIR=")
	return cmd
}

// Ask runs a command of dengine-up for this cluster, and returns its output and its exit code.
func (l *Launcher) Ask(args ...string) (stdout, stderr string, code int) {
	l.t.Helper()
	cmd := l.Command(args...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		l.t.Fatal(err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

// Start starts dengine-up, and does not wait for its cluster. It is killed when the test ends.
func (l *Launcher) Start(args ...string) {
	l.t.Helper()
	l.StartCommand(l.Command(args...))
}

// StartCommand is Start for a result of Command that the caller has changed. If the command has a
// standard output already, Stdout stays empty.
func (l *Launcher) StartCommand(cmd *exec.Cmd) {
	l.t.Helper()
	stdout, stderr := &Buffer{}, &Buffer{}
	if cmd.Stdout == nil {
		cmd.Stdout = stdout
	}
	cmd.Stderr = stderr
	cmd.WaitDelay = Patience
	if err := cmd.Start(); err != nil {
		l.t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = cmd.Wait() // the process state has the exit code
	}()
	l.t.Cleanup(func() {
		_ = cmd.Process.Kill() // fails if the test has ended the process
		<-done
		if l.t.Failed() {
			l.t.Logf("stdout of dengine-up:\n%s\nstderr:\n%s", stdout, stderr)
		}
	})
	l.Stdout, l.Stderr = stdout, stderr
	l.cmd, l.done = cmd, done
}

// AwaitReady waits until the cluster is ready. It fails if dengine-up ends instead.
func (l *Launcher) AwaitReady() {
	l.t.Helper()
	if !l.becomesReady() {
		l.t.Fatalf("dengine-up ended: %s", l.Stderr)
	}
}

// becomesReady waits until the cluster is ready or dengine-up has ended, and reports whether it runs.
func (l *Launcher) becomesReady() bool {
	l.t.Helper()
	Until(l.t, "dengine-up to be ready or to end", func() bool {
		return !l.Running() || strings.Contains(l.Stdout.String(), " ready after ")
	})
	return l.Running()
}

// AwaitLine waits until dengine-up has printed a line that matches a pattern, and returns the line.
func (l *Launcher) AwaitLine(pattern string) string {
	l.t.Helper()
	re := regexp.MustCompile("(?m)^.*" + pattern + ".*$")
	Until(l.t, "dengine-up to print "+pattern, func() bool { return re.MatchString(l.Stdout.String()) })
	return re.FindString(l.Stdout.String())
}

// Row returns the command or the address in a row of the table that dengine-up prints when its
// cluster is ready.
func (l *Launcher) Row(name string) string {
	l.t.Helper()
	start := "  " + name + "  "
	return strings.TrimSpace(strings.TrimPrefix(l.AwaitLine("^"+start), start))
}

// PID returns the process id of dengine-up.
func (l *Launcher) PID() int { return l.cmd.Process.Pid }

// Signal sends a signal to dengine-up, unless it has ended.
func (l *Launcher) Signal(s os.Signal) {
	_ = l.cmd.Process.Signal(s) // fails only after the end
}

// Running reports whether dengine-up, which must have been started, has not ended.
func (l *Launcher) Running() bool {
	select {
	case <-l.done:
		return false
	default:
		return true
	}
}

// Wait waits until dengine-up ends, and returns its exit code, or -1 if a signal ended it.
func (l *Launcher) Wait() int {
	l.t.Helper()
	hasEnded := func() bool { return !l.Running() }
	if !Within(Patience, hasEnded) {
		l.Signal(syscall.SIGQUIT) // to see its goroutines
		Within(Patience, hasEnded)
		l.t.Fatal("dengine-up does not end")
	}
	return l.cmd.ProcessState.ExitCode()
}

// Down ends the cluster with the command down, and checks that the command and dengine-up succeed.
func (l *Launcher) Down() {
	l.t.Helper()
	if _, stderr, code := l.Ask("down"); code != 0 {
		l.t.Fatalf("down: got exit %d, %q, want exit 0", code, stderr)
	}
	if code := l.Wait(); code != 0 {
		l.t.Errorf("dengine-up after down: got exit %d, want exit 0", code)
	}
}
