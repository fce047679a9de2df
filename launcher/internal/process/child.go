// Package process runs programs as child processes that do not outlive this one. It tracks whether
// a process exited on its own or because of a command, and sends its output to a log file. It also
// detects ports held by other processes.
//
// No process outlives dengine-up. Linux kills a child when the thread that started it exits, so all
// children are started from one locked thread, which exits last. On other systems, the nodes
// survive if dengine-up is killed with SIGKILL. Each child has its own process group, so Ctrl-C
// reaches only dengine-up.
//
// A node consists of its process and all descendants. Wrappers such as a shell, "go run" or "npm
// start" do not forward signals reliably, so signals are sent to the child's process group and, on
// Linux, to any groups that its descendants have created. After SIGTERM, these processes share one
// grace period, and the node counts as stopped when the last of them exits. If the child exits for
// any other reason, the rest are killed immediately because they may be holding the ports.
//
// The kernel kills only dengine-up's direct children, so a wrapper's children can survive a SIGKILL
// of dengine-up. To avoid this, a --node-cmd that just starts one program is prefixed with exec.
// Any other command is passed to /bin/sh unchanged.
//
// All programs in a pipeline receive SIGTERM at the same time. With "./server | tee log", tee exits
// first, and the server's next write to stdout fails or kills it. Redirecting to a file avoids
// this.
//
// Processes write directly to their log files, so dengine-up doesn't have to copy their output.
//
// A port is in use if it is bound on 127.0.0.1 or ::1, because clients that connect to localhost
// try ::1 first. The check connects as well as binds, since macOS allows a bind next to a wildcard
// listener. A program that binds ::1 after startup goes unnoticed.
package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/launcher/internal/plan"
	"go.uber.org/zap"
)

const (
	// killTimeout is how long to wait for a child's descendants to exit after SIGKILL. They may
	// never do so if they belong to another user or are stuck in the kernel.
	killTimeout = 500 * time.Millisecond

	// exitPollInterval is how often to check whether a child's descendants have exited.
	exitPollInterval = 20 * time.Millisecond
)

var (
	// ErrNotRunning is returned for a process that has exited or was never started.
	ErrNotRunning = errors.New("process is not running")

	// ErrClosed is returned when starting a Child that has been closed.
	ErrClosed = errors.New("dengine-up is shutting down")
)

// A Spawner starts all child processes from a dedicated OS thread that lives until Close. This is
// necessary because Linux kills a child when the *thread* that started it exits, and the Go runtime
// makes no promises about the lifetime of other threads.
type Spawner struct {
	log    *zap.Logger
	jobs   chan func()
	thread sync.WaitGroup
}

// NewSpawner returns a Spawner and starts its thread.
func NewSpawner(log *zap.Logger) *Spawner {
	s := &Spawner{log: log, jobs: make(chan func())}
	s.thread.Go(func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with this goroutine
		for job := range s.jobs {
			job()
		}
	})
	return s
}

func (s *Spawner) start(cmd *exec.Cmd) error {
	cmd.SysProcAttr = childAttributes()
	errc := make(chan error, 1)
	s.jobs <- func() { errc <- cmd.Start() }
	return <-errc
}

// Close terminates the spawner's thread. On Linux, this kills any children that are still running.
func (s *Spawner) Close() {
	close(s.jobs)
	s.thread.Wait()
}

// A Child is a restartable program. It runs one process at a time.
type Child struct {
	Name string

	spawner *Spawner

	// Package cluster supplies these callbacks to keep its monitor up to date. Each is called once
	// per run: first onStart, then onExit, which returns before Run.Exited is cancelled.
	onStart func()
	onExit  func(Result)

	mu      sync.Mutex
	program plan.Program // used by the next call to Start
	run     *Run         // current or most recent run; nil if never started
	closed  bool
}

// A Run is a single execution of a Child. It covers the process and all its descendants.
type Run struct {
	PID    int
	Exited context.Context // cancelled once the process and its descendants have exited

	child     *Child
	cmd       *exec.Cmd
	startedAt time.Time
	logPath   string
	logOffset int64 // where this run's output starts in the log file

	// Guarded by child.mu.
	groups        groups
	paused        bool
	inGracePeriod bool    // Stop has sent SIGTERM but not yet SIGKILL
	cause         Cause   // set when a command stops or kills the process
	result        *Result // nil while the process is running
}

// NewChild returns a new Child. Call SetProgram before starting it. For each run, onStart is called
// once, followed by onExit.
func (s *Spawner) NewChild(name string, onStart func(), onExit func(Result)) *Child {
	return &Child{Name: name, spawner: s, onStart: onStart, onExit: onExit}
}

// SetProgram sets the program for the next run.
func (c *Child) SetProgram(p plan.Program) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.program = p
}

// Start runs the program in a new process, appending its output to the log file.
func (c *Child) Start() (*Run, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}

	log, err := os.OpenFile(c.program.LogFile, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open log of %s: %w", c.Name, err)
	}
	defer log.Close()
	offset, err := log.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, fmt.Errorf("read the size of the log of %s: %w", c.Name, err)
	}

	cmd := exec.Command(c.program.Path, c.program.Args...)
	cmd.Env = append(os.Environ(), c.program.Env...)
	cmd.Stdout = log
	cmd.Stderr = log
	if err := c.spawner.start(cmd); err != nil {
		return nil, fmt.Errorf("start %s: %w", c.Name, err)
	}

	exited, cancel := context.WithCancel(context.Background())
	c.run = &Run{
		PID:       cmd.Process.Pid,
		Exited:    exited,
		child:     c,
		cmd:       cmd,
		startedAt: time.Now(),
		logPath:   log.Name(),
		logOffset: offset,
		groups:    groups{cmd.Process.Pid},
	}

	c.spawner.log.Info("process started", zap.String("process", c.Name), zap.Int("pid", c.run.PID))
	c.onStart()
	go c.run.wait(cancel)
	return c.run, nil
}

// wait waits for the process and its descendants to exit, reports the result and then calls done.
func (r *Run) wait(done func()) {
	defer done()
	err := r.cmd.Wait()
	result := Result{At: time.Now(), Exit: exitStatus(r.cmd.ProcessState)}

	// A wrapper exits immediately on SIGTERM, but the program it started is still entitled to the
	// grace period. Outside the grace period, kill any descendants, since they may be holding the
	// ports.
	for {
		remaining, inGracePeriod := r.descendants()
		if inGracePeriod {
			result.At = time.Now()
		} else {
			_ = remaining.signal(syscall.SIGKILL) // fails only for another user's processes
		}
		if len(remaining) == 0 || time.Since(result.At) > killTimeout {
			break
		}
		time.Sleep(exitPollInterval)
	}
	_ = syscall.Kill(-r.PID, syscall.SIGKILL) // the scan can miss a newly forked process
	result.Log = r.LastLines()

	c := r.child
	c.mu.Lock()
	result.Cause = r.cause
	r.result = &result
	r.paused = false
	c.mu.Unlock()

	c.spawner.log.Info("process exited", zap.String("process", c.Name), zap.Int("pid", r.PID), zap.NamedError("exit", err))
	c.onExit(result)
}

// descendants returns the run's surviving process groups and reports whether they are still within
// the grace period.
func (r *Run) descendants() (remaining groups, inGracePeriod bool) {
	r.child.mu.Lock()
	defer r.child.mu.Unlock()
	r.groups = r.groups.current()
	return r.groups, r.inGracePeriod
}

// LastLines returns the lines of output that are most likely to explain why the process exited.
func (r *Run) LastLines() []string {
	log, err := OpenLog(r.logPath, r.logOffset)
	if err != nil {
		return nil
	}
	defer log.Close()
	complete := log.Next()
	partial := log.Next() // the last line may have no trailing newline
	return lastLines(append(complete, partial...))
}

// Close prevents the child from being started again. It returns the most recent run, or nil if
// there was none.
func (c *Child) Close() *Run {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	return c.run
}

// Running returns the current run, or ErrNotRunning.
func (c *Child) Running() (*Run, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.run == nil || c.run.result != nil {
		return nil, ErrNotRunning
	}
	return c.run, nil
}

// Killed reports whether the most recent run was killed by a command.
func (c *Child) Killed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.run != nil && c.run.cause == Killed
}

// signal calls update with the lock held, then sends the signals to the process and its
// descendants. It returns ErrNotRunning if the process has already exited.
func (r *Run) signal(update func(), signals ...syscall.Signal) error {
	r.child.mu.Lock()
	defer r.child.mu.Unlock()
	if r.result != nil {
		return ErrNotRunning
	}
	update()

	// Find the descendants first, because they will be reparented if the signal kills their parent.
	r.groups = r.groups.current()
	if !slices.Contains(r.groups, r.PID) { // the process may not be visible in /proc
		r.groups = append(r.groups, r.PID)
	}

	for _, s := range signals {
		if err := r.groups.signal(s); err != nil {
			return fmt.Errorf("send %v to %s: %w", s, r.child.Name, err)
		}
	}
	return nil
}

// Kill sends SIGKILL to the process and its descendants, and waits for them to exit.
func (r *Run) Kill(cause Cause) {
	markKilled := func() {
		r.cause = cause
		r.inGracePeriod = false
	}
	_ = r.signal(markKilled, syscall.SIGKILL) // fails only if the process has exited
	<-r.Exited.Done()
}

// Stop sends SIGTERM to the process and its descendants, and waits for them to exit. If the grace
// period expires or skipGrace is closed first, it kills them and returns false.
func (r *Run) Stop(grace time.Duration, skipGrace <-chan struct{}) bool {
	markStopped := func() {
		r.cause = Stopped
		r.inGracePeriod = true
		r.paused = false
	}
	// A paused process cannot handle SIGTERM until it receives SIGCONT.
	_ = r.signal(markStopped, syscall.SIGTERM, syscall.SIGCONT)

	select {
	case <-r.Exited.Done():
		return true
	case <-time.After(grace):
	case <-skipGrace:
	}
	r.Kill(Stopped)
	return false
}

// Paused reports whether the process is paused.
func (r *Run) Paused() bool {
	r.child.mu.Lock()
	defer r.child.mu.Unlock()
	return r.paused
}

// SetPaused pauses the process with SIGSTOP or resumes it with SIGCONT.
func (r *Run) SetPaused(pause bool) error {
	sig := syscall.SIGCONT
	if pause {
		sig = syscall.SIGSTOP
	}
	return r.signal(func() { r.paused = pause }, sig)
}

// Status returns the status of the current or most recent run.
func (c *Child) Status() Status {
	c.mu.Lock()
	defer c.mu.Unlock()

	s := Status{Name: c.Name, State: StateStarting, Log: c.program.LogFile}
	r := c.run
	if r == nil {
		return s
	}

	s.Started = r.startedAt
	s.Stopped = r.cause == Stopped
	if r.result == nil {
		s.State = StateRunning
		s.PID = r.PID
		s.Uptime = time.Since(r.startedAt).Seconds()
		if r.paused {
			s.State = StatePaused
		}
	} else {
		s.State = StateExited
		s.Ended = &r.result.At
		s.Exit = &r.result.Exit
		if r.result.Exit.Signal != "" {
			s.State = StateKilled
		}
	}
	return s
}
