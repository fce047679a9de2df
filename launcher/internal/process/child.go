// Package process runs programs as child processes that do not outlive this one. It tracks whether
// a process exited on its own or because of a command, and sends its output to a log file. It also
// detects ports held by other processes.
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
	// killTimeout limits the wait for the descendants of a child after SIGKILL. They may belong to
	// another user, or hang in the kernel.
	killTimeout = 500 * time.Millisecond
	// descendantsInterval is the time between two checks whether these descendants have ended.
	descendantsInterval = 20 * time.Millisecond
)

var (
	// ErrNotRunning means that a process has exited or was never started.
	ErrNotRunning = errors.New("process is not running")
	// ErrClosed means that a process cannot be started any more.
	ErrClosed = errors.New("dengine-up is shutting down")
)

// Spawner starts all child processes from one operating system thread, which ends with Close. Linux
// kills a child when the *thread* that started it exits, and the Go runtime may end any other thread
// at any time.
type Spawner struct {
	log    *zap.Logger
	jobs   chan func()
	thread sync.WaitGroup
}

// NewSpawner starts the thread.
func NewSpawner(log *zap.Logger) *Spawner {
	s := &Spawner{log: log, jobs: make(chan func())}
	s.thread.Go(func() {
		runtime.LockOSThread() // never unlocked: the thread ends with this goroutine
		for job := range s.jobs {
			job()
		}
	})
	return s
}

func (s *Spawner) start(cmd *exec.Cmd) error {
	cmd.SysProcAttr = childAttributes()
	err := make(chan error, 1)
	s.jobs <- func() { err <- cmd.Start() }
	return <-err
}

// Close ends the thread. On Linux, that kills every child that is still running.
func (s *Spawner) Close() {
	close(s.jobs)
	s.thread.Wait()
}

// Child is a program that can be started several times, one process after the other.
type Child struct {
	Name string

	spawner *Spawner
	started func()    // called once for each run, before ended
	ended   func(End) // called once for each run, before Run.Ended ends

	mu      sync.Mutex
	program plan.Program // for the next run
	run     *Run         // the current or last run; nil before the first
	closed  bool
}

// Run is one process of a child, together with its descendants.
type Run struct {
	PID    int
	Ended  context.Context // ends after the process and its descendants have ended
	child  *Child
	cmd    *exec.Cmd
	began  time.Time
	log    string // path of the log file
	offset int64  // position of its output in that file

	// Guarded by child.mu.
	groups    groups
	paused    bool
	isInGrace bool  // Stop has sent SIGTERM, and SIGKILL is not due yet
	cause     Cause // of the end that a command has asked for
	end       *End  // nil while the process is running
}

// NewChild returns a child without a program: SetProgram must follow. started and ended are called
// once for each run, in this order.
func (s *Spawner) NewChild(name string, started func(), ended func(End)) *Child {
	return &Child{Name: name, spawner: s, started: started, ended: ended}
}

// SetProgram sets the program for the next run.
func (c *Child) SetProgram(p plan.Program) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.program = p
}

// Start starts the program.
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
	ended, end := context.WithCancel(context.Background())
	c.run = &Run{
		PID:    cmd.Process.Pid,
		Ended:  ended,
		child:  c,
		cmd:    cmd,
		began:  time.Now(),
		log:    log.Name(),
		offset: offset,
		groups: groups{cmd.Process.Pid},
	}
	c.spawner.log.Info("process started", zap.String("process", c.Name), zap.Int("pid", c.run.PID))
	c.started()
	go c.run.await(end)
	return c.run, nil
}

// await waits for the end of the process, and reports it. Then it calls done.
func (r *Run) await(done func()) {
	defer done()
	err := r.cmd.Wait()
	end := End{At: time.Now(), Exit: exitOf(r.cmd.ProcessState)}
	// A wrapper exits immediately on SIGTERM, while its program still needs the grace period. In all other
	// cases, the descendants are killed, because they may use the ports.
	for {
		left, isInGrace := r.descendants()
		if isInGrace {
			end.At = time.Now()
		} else {
			_ = left.signal(syscall.SIGKILL) // fails only for processes of another user
		}
		if len(left) == 0 || time.Since(end.At) > killTimeout {
			break
		}
		time.Sleep(descendantsInterval)
	}
	_ = syscall.Kill(-r.PID, syscall.SIGKILL) // the list of processes can miss one that was just forked
	end.Log = r.LastLines()

	c := r.child
	c.mu.Lock()
	end.Cause = r.cause
	r.end = &end
	r.paused = false
	c.mu.Unlock()
	c.spawner.log.Info("process exited", zap.String("process", c.Name), zap.Int("pid", r.PID), zap.NamedError("exit", err))
	c.ended(end)
}

// descendants returns the process groups of the run that have not ended, and whether their grace
// period lasts.
func (r *Run) descendants() (left groups, isInGrace bool) {
	r.child.mu.Lock()
	defer r.child.mu.Unlock()
	r.groups = r.groups.current()
	return r.groups, r.isInGrace
}

// LastLines returns the lines of the output that say most about the end of the process.
func (r *Run) LastLines() []string {
	log, err := OpenLog(r.log, r.offset)
	if err != nil {
		return nil
	}
	defer log.Close()
	complete := log.Next()
	unfinished := log.Next() // a last line without its end
	return lastLines(append(complete, unfinished...))
}

// Close prevents further runs. It returns the last run, or nil if there was none.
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
	if c.run == nil || c.run.end != nil {
		return nil, ErrNotRunning
	}
	return c.run, nil
}

// Killed reports whether a command has killed the current or last run.
func (c *Child) Killed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.run != nil && c.run.cause == Killed
}

// signal calls update, and sends signals to the process and to those that it has started, unless it
// has ended.
func (r *Run) signal(update func(), signals ...syscall.Signal) error {
	r.child.mu.Lock()
	defer r.child.mu.Unlock()
	if r.end != nil {
		return ErrNotRunning
	}
	update()
	r.groups = r.groups.current()          // now, because a descendant loses its parent at the signal
	if !slices.Contains(r.groups, r.PID) { // /proc may hide the process
		r.groups = append(r.groups, r.PID)
	}
	for _, s := range signals {
		if err := r.groups.signal(s); err != nil {
			return fmt.Errorf("send %v to %s: %w", s, r.child.Name, err)
		}
	}
	return nil
}

// Kill ends a process with SIGKILL, and waits for its end.
func (r *Run) Kill(cause Cause) {
	markKilled := func() {
		r.cause = cause
		r.isInGrace = false
	}
	_ = r.signal(markKilled, syscall.SIGKILL) // fails only if the process has exited
	<-r.Ended.Done()
}

// Stop sends SIGTERM to a process and its descendants, and waits until all have ended. After grace,
// or when now is closed, Stop sends SIGKILL and returns false.
func (r *Run) Stop(grace time.Duration, now <-chan struct{}) bool {
	markStopped := func() {
		r.cause = Stopped
		r.isInGrace = true
		r.paused = false
	}
	// A paused process receives SIGTERM only after SIGCONT.
	_ = r.signal(markStopped, syscall.SIGTERM, syscall.SIGCONT)
	select {
	case <-r.Ended.Done():
		return true
	case <-time.After(grace):
	case <-now:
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

// Pause sends SIGSTOP to pause a process, or SIGCONT to resume it.
func (r *Run) Pause(pause bool) error {
	sig := syscall.SIGCONT
	if pause {
		sig = syscall.SIGSTOP
	}
	return r.signal(func() { r.paused = pause }, sig)
}

// Status returns the status of the current or last run.
func (c *Child) Status() Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := Status{Name: c.Name, State: StateStarting, Log: c.program.LogFile}
	r := c.run
	if r == nil {
		return s
	}
	s.Started = r.began
	if r.end == nil {
		s.State = StateRunning
		s.PID = r.PID
		s.Uptime = time.Since(r.began).Seconds()
		if r.paused {
			s.State = StatePaused
		}
	} else {
		s.State = StateExited
		s.Ended = &r.end.At
		s.Exit = &r.end.Exit
		if r.end.Exit.Signal != "" {
			s.State = StateKilled
		}
	}
	return s
}
