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

// Process is a program that the harness runs.
type Process struct {
	Name   string
	HTTP   string // address of a node's HTTP API, or of the balancer
	Health string // address of a node's health port, or of the balancer's admin port
	Raft   string
	Dir    string    // data directory of a node
	Disk   Disk      // the disk that has Dir; nil without Options.NewDisk
	Known  Addresses // known addresses of a node

	t     T
	path  string
	args  []string
	extra []string // Options.NodeArgs, which Settings keeps
	env   []string // nil: the environment of this process
	dir   string   // working directory; empty: that of this process

	files int       // limit of open files; 0: the limit of this process
	port  *keptPort // nil without KeepPort

	mu     sync.Mutex
	cmd    *exec.Cmd
	done   chan struct{}
	log    bytes.Buffer
	run    int  // offset in log at which the last run begins
	killed bool // it was sent SIGKILL, and not started since

	silenced []int // descriptors of the sockets that KillHost keeps open

	faults faultList
}

// Setenv replaces the additional environment variables of a node, as NAME=value, from its next start on.
func (p *Process) Setenv(vars ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.env = append(os.Environ(), vars...)
}

// Use replaces the program by the one in another directory with the same name, from its next start on.
func (p *Process) Use(programs string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.path = filepath.Join(programs, filepath.Base(p.path))
}

// Start starts the program. It may have run before.
func (p *Process) Start() {
	p.t.Helper()
	p.resetSockets()
	p.mu.Lock()
	defer p.mu.Unlock()
	if h, ok := p.t.(halter); ok && h.Halted() {
		return
	}
	cmd := exec.Command(p.path, p.args...)
	if p.files > 0 { // a process can only set its own limit, so a shell sets it first
		cmd = exec.Command("/bin/sh", append([]string{"-c", `ulimit -n "$0" && exec "$@"`, strconv.Itoa(p.files), p.path}, p.args...)...)
	}
	cmd.Env = p.env
	if p.port != nil {
		cmd = p.port.command(p.path, p.args, p.env)
	}
	cmd.Dir = p.dir
	w := &tee{p: p}
	cmd.Stdout, cmd.Stderr = w, w
	cmd.SysProcAttr = childAttr()
	started, done, began := make(chan error, 1), make(chan struct{}), p.log.Len()
	go func() {
		defer close(done)
		runtime.LockOSThread() // Linux sends Pdeathsig when the thread that started the program ends
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			_ = cmd.Wait() // the process state has the exit code
		}
	}()
	if err := <-started; err != nil {
		p.t.Fatalf("start %s: %v", p.Name, err)
	}
	p.cmd, p.done, p.run, p.killed = cmd, done, began, false
}

// tee appends a program's output to its log.
type tee struct{ p *Process }

func (w *tee) Write(b []byte) (int, error) {
	w.p.mu.Lock()
	defer w.p.mu.Unlock()
	return w.p.log.Write(b)
}

// raceReport begins a report of the race detector.
const raceReport = "WARNING: DATA RACE"

// Log returns everything that the program has printed.
func (p *Process) Log() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

// RunLog returns what the program has printed since its last start.
func (p *Process) RunLog() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return string(p.log.Bytes()[p.run:])
}

// showLog prints the program's log if the test has failed.
func (p *Process) showLog() {
	if !p.t.Failed() {
		return
	}
	if k, ok := p.t.(keeper); ok {
		k.Keep(p.Name, p.Log())
		return
	}
	p.t.Logf("log of %s:\n%s", p.Name, p.Log())
}

// Running reports whether the program was started and has not ended.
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

// PID returns the process id of the program, which must have been started.
func (p *Process) PID() int {
	cmd, _ := p.current()
	return cmd.Process.Pid
}

// Signal sends a signal to the running program.
func (p *Process) Signal(s syscall.Signal) {
	p.mu.Lock()
	p.killed = p.killed || s == syscall.SIGKILL
	p.mu.Unlock()
	if cmd, _ := p.current(); p.Running() {
		_ = cmd.Process.Signal(s) // the process may just have ended
	}
}

// Kill ends the program with SIGKILL and waits for it.
func (p *Process) Kill() { p.end(syscall.SIGKILL) }

func (p *Process) wasKilled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.killed
}

// Stop ends the program with SIGTERM, waits for it, and returns its exit code.
func (p *Process) Stop() int {
	p.t.Helper()
	p.end(syscall.SIGTERM)
	cmd, _ := p.current()
	return cmd.ProcessState.ExitCode()
}

func (p *Process) end(s syscall.Signal) {
	_, done := p.current()
	if done == nil {
		return
	}
	p.Signal(s)
	select {
	case <-done:
	case <-time.After(Patience):
		cmd, _ := p.current()
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // also ends the programs that it has started
		<-done
		p.t.Errorf("%s did not end within %v of %v", p.Name, Patience, s)
	}
}

// Wait waits until the program ends by itself, and returns its exit code, or -1 if a signal ended it.
func (p *Process) Wait() int {
	p.t.Helper()
	cmd, done := p.current()
	select {
	case <-done:
		return cmd.ProcessState.ExitCode()
	case <-time.After(Patience):
		p.t.Fatalf("%s has not ended; its log:\n%s", p.Name, p.Log())
		return -1
	}
}

// StartWith starts the program with additional flags for this run.
func (p *Process) StartWith(flags ...string) {
	p.t.Helper()
	usual := p.args
	p.args = slices.Concat(usual, flags)
	p.Start()
	p.args = usual
}

// Command runs a subcommand of the program with the same settings, and returns its output.
func (p *Process) Command(name string, flags ...string) (string, error) {
	p.mu.Lock()
	cmd := exec.Command(p.path, slices.Concat([]string{name}, p.args, flags)...)
	p.mu.Unlock()
	cmd.Env, cmd.Dir = p.env, p.dir
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// Settings sets a node's name and the members of its initial cluster. They take effect at the next start.
func (p *Process) Settings(name string, members ...Addresses) {
	args := []string{"--id", name, "--data-dir", p.Dir, "--http-listen", p.HTTP, "--health-listen", p.Health, "--raft-listen", p.Raft}
	for _, a := range members {
		args = append(args, "--initial-cluster", fmt.Sprintf("id=%s,raft=%s,http=%s,health=%s", a.Name, a.Raft, a.HTTP, a.Health))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.args = append(args, p.extra...)
}
