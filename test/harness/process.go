package harness

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// A Process is a restartable child process managed by the harness.
type Process struct {
	Name       string
	HTTP       string // node's API address, or the balancer's client address
	Health     string // node's health address, or the balancer's admin address
	Raft       string
	Dir        string    // node's data directory
	Disk       Disk      // disk containing Dir; nil unless Options.NewDisk is set
	Advertised Addresses // where others reach the node

	// How to start the process.
	t         T
	path      string
	args      []string
	extraArgs []string // from Options.NodeArgs; preserved by Configure
	env       []string // if nil, the environment is inherited
	workDir   string   // if empty, the working directory is inherited

	maxOpenFiles int              // if zero, the limit is inherited
	socket       *inheritedSocket // set by KeepPort

	// State of the current or most recent run.
	mu        sync.Mutex
	cmd       *exec.Cmd
	done      chan struct{}
	log       bytes.Buffer // output from all runs
	runOffset int          // offset in log of this run's output
	killed    bool         // SIGKILL was sent since the last start

	blackholed []int // socket descriptors held open by KillHost

	faults faultList
}

// Setenv replaces the process's extra environment variables with the given NAME=value pairs. It
// takes effect at the next start.
func (p *Process) Setenv(vars ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.env = append(os.Environ(), vars...)
}

// UsePrograms switches to the binary of the same name in another directory. It takes effect at the
// next start.
func (p *Process) UsePrograms(programs string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.path = filepath.Join(programs, filepath.Base(p.path))
}

// Start starts or restarts the process.
func (p *Process) Start() {
	p.t.Helper()
	p.resetSockets()
	p.mu.Lock()
	defer p.mu.Unlock()
	if h, ok := p.t.(halter); ok && h.Halted() {
		return
	}

	cmd := exec.Command(p.path, p.args...)
	if p.maxOpenFiles > 0 {
		// A process can only set its own limit, so wrap the command in a shell.
		const script = `ulimit -n "$0" && exec "$@"`
		cmd = exec.Command("/bin/sh", append([]string{"-c", script, strconv.Itoa(p.maxOpenFiles), p.path}, p.args...)...)
	}
	cmd.Env = p.env
	if p.socket != nil {
		cmd = p.socket.command(p.path, p.args, p.env)
	}
	cmd.Dir = p.workDir
	w := &logWriter{p: p}
	cmd.Stdout, cmd.Stderr = w, w
	cmd.SysProcAttr = childAttr()

	started, done, logOffset := make(chan error, 1), make(chan struct{}), p.log.Len()
	go func() {
		defer close(done)
		// Keep this thread alive, because Linux sends Pdeathsig as soon as the parent thread exits.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			_ = cmd.Wait() // the exit code is available from ProcessState
		}
	}()

	if err := <-started; err != nil {
		p.t.Fatalf("start %s: %v", p.Name, err)
	}
	p.cmd, p.done, p.runOffset, p.killed = cmd, done, logOffset, false
}

// logWriter appends a process's output to its log.
type logWriter struct{ p *Process }

func (w *logWriter) Write(b []byte) (int, error) {
	w.p.mu.Lock()
	defer w.p.mu.Unlock()
	return w.p.log.Write(b)
}

// raceReport is the first line of a race detector report.
const raceReport = "WARNING: DATA RACE"

// Log returns the process's output from all runs.
func (p *Process) Log() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

// RunLog returns the process's output since it was last started.
func (p *Process) RunLog() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return string(p.log.Bytes()[p.runOffset:])
}

// showLog prints the process's log if the test failed.
func (p *Process) showLog() {
	if !p.t.Failed() {
		return
	}
	if saver, ok := p.t.(logSaver); ok {
		saver.SaveLog(p.Name, p.Log())
		return
	}
	p.t.Logf("log of %s:\n%s", p.Name, p.Log())
}

// Running reports whether the process has been started and has not yet exited.
func (p *Process) Running() bool {
	_, done := p.current()
	if done == nil {
		return false
	}
	select {
	case <-done:
		return false
	default:
		return true
	}
}

func (p *Process) current() (*exec.Cmd, chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.cmd, p.done
}

// PID returns the process ID. It must not be called before Start.
func (p *Process) PID() int {
	cmd, _ := p.current()
	return cmd.Process.Pid
}

// Signal sends s to the process if it is running.
func (p *Process) Signal(s syscall.Signal) {
	p.mu.Lock()
	p.killed = p.killed || s == syscall.SIGKILL
	p.mu.Unlock()
	if cmd, _ := p.current(); p.Running() {
		_ = cmd.Process.Signal(s) // it may have just exited
	}
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() { p.signalAndWait(syscall.SIGKILL) }

func (p *Process) wasKilled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.killed
}

// Stop sends SIGTERM, waits for the process to exit and returns its exit code.
func (p *Process) Stop() int {
	p.t.Helper()
	p.signalAndWait(syscall.SIGTERM)
	cmd, _ := p.current()
	return cmd.ProcessState.ExitCode()
}

func (p *Process) signalAndWait(s syscall.Signal) {
	_, done := p.current()
	if done == nil {
		return
	}

	p.Signal(s)
	select {
	case <-done:
	case <-time.After(WaitTimeout):
		cmd, _ := p.current()
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // kill the whole process group
		<-done
		p.t.Errorf("%s did not exit within %v of signal %q", p.Name, WaitTimeout, s)
	}
}

// Wait waits for the process to exit and returns its exit code, or -1 if it was killed by a signal.
func (p *Process) Wait() int {
	p.t.Helper()
	cmd, done := p.current()
	select {
	case <-done:
		return cmd.ProcessState.ExitCode()
	case <-time.After(WaitTimeout):
		p.t.Fatalf("timed out waiting for %s to exit; log:\n%s", p.Name, p.Log())
		return -1
	}
}

// StartWith is like Start but passes extra flags for this run only.
func (p *Process) StartWith(flags ...string) {
	p.t.Helper()
	saved := p.args
	p.args = slices.Concat(saved, flags)
	p.Start()
	p.args = saved
}

// Command runs a subcommand with the process's flags and environment, and returns its combined
// output.
func (p *Process) Command(name string, flags ...string) (string, error) {
	p.mu.Lock()
	cmd := exec.Command(p.path, slices.Concat([]string{name}, p.args, flags)...)
	p.mu.Unlock()
	cmd.Env, cmd.Dir = p.env, p.workDir
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// Configure sets a node's name and initial cluster members. It takes effect at the next start.
func (p *Process) Configure(name string, members ...Addresses) {
	args := []string{
		"--id", name, "--data-dir", p.Dir, "--http-listen", p.HTTP, "--health-listen", p.Health, "--raft-listen", p.Raft,
		"--initial-cluster-state", "new",
	}
	for _, a := range members {
		args = append(args, "--initial-cluster", fmt.Sprintf("id=%s,raft=%s,http=%s,health=%s", a.Name, a.Raft, a.HTTP, a.Health))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.args = append(args, p.extraArgs...)
}
