// Package procgroup runs a command as the leader of a process group that does not outlive this
// process. It is for "dengine-node lock", which must know when all of its command has ended.
//
// A process that calls Start must not wait for other children, because a Group collects them all.
package procgroup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// pollInterval is how often a group without its leader is checked for other processes. They
	// need not be children of this process, so no signal reports their end.
	pollInterval = 10 * time.Millisecond
	// zombieTime is how long after SIGKILL a group counts as alive. What remains then runs no more
	// code: a zombie stays in its group for as long as its parent does not collect it.
	zombieTime = time.Second
)

// Group is a command with those descendants that have stayed in its process group. One goroutine
// owns the guard and collects the children, and has done so when Ended is closed.
type Group struct {
	id          int
	status      int
	killed      atomic.Pointer[time.Time] // when SIGKILL was first sent
	leaderEnded chan struct{}
	ended       chan struct{}
}

// Start starts cmd, whose streams must be files or nil. It also starts this program again with the
// argument guardArg, and that process must call Guard.
func Start(cmd *exec.Cmd, guardArg string) (*Group, error) {
	g := &Group{leaderEnded: make(chan struct{}), ended: make(chan struct{})}
	started := make(chan error)
	go func() {
		defer close(g.ended)
		// Linux sends the signal for a parent's death when the thread that started the child ends.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		guard, orders, err := startGuard(guardArg)
		if err != nil {
			started <- fmt.Errorf("start the guard: %w", err)
			return
		}
		defer func() {
			_ = guard.Process.Kill() // before Wait closes its input
			_ = guard.Wait()
		}()
		children := make(chan os.Signal, 1)
		signal.Notify(children, syscall.SIGCHLD)
		defer signal.Stop(children)
		cmd.SysProcAttr = prepareLeader()
		if err := cmd.Start(); err != nil {
			started <- err
			return
		}
		g.id = cmd.Process.Pid
		_, _ = fmt.Fprint(orders, g.id) // if the guard was killed, this process still ends the group
		started <- nil
		g.await(children)
	}()
	if err := <-started; err != nil {
		<-g.ended
		return nil, err
	}
	return g, nil
}

// startGuard starts the guard in a group of its own, which no signal for another group reaches.
func startGuard(arg string) (guard *exec.Cmd, orders io.Writer, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	guard = exec.Command(self, arg)
	guard.Stderr = os.Stderr
	guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	orders, err = guard.StdinPipe()
	if err != nil {
		return nil, nil, err
	}
	return guard, orders, guard.Start()
}

// Guard reads the id of a group from its standard input, and kills the group when that input ends.
// The input ends when the process that has called Start dies.
func Guard(stdin io.Reader) error {
	signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM)
	text, err := io.ReadAll(stdin)
	if err != nil || len(text) == 0 {
		return err
	}
	id, err := strconv.Atoi(string(text))
	if err != nil || id <= 1 { // -1 would stand for all processes
		return fmt.Errorf("%.20q is no process group: only the lock command starts its guard", text)
	}
	_ = syscall.Kill(-id, syscall.SIGKILL) // the group may have ended
	return nil
}

// await returns when no process of the group runs.
func (g *Group) await(children <-chan os.Signal) {
	for !g.collect() {
		<-children
	}
	close(g.leaderEnded)
	for {
		g.collect()
		err := syscall.Kill(-g.id, 0)
		killed := g.killed.Load()
		hasOnlyZombies := err == nil && killed != nil && time.Since(*killed) > zombieTime
		if errors.Is(err, syscall.ESRCH) || hasOnlyZombies {
			return
		}
		time.Sleep(pollInterval)
	}
}

// collect collects all children that have ended, and reports whether the leader was among them.
func (g *Group) collect() (hasLeader bool) {
	for {
		var status syscall.WaitStatus
		pid, _ := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		if pid <= 0 {
			return hasLeader
		}
		if pid != g.id {
			continue
		}
		hasLeader = true
		g.status = status.ExitStatus()
		if status.Signaled() {
			g.status = 128 + int(status.Signal())
		}
	}
}

// LeaderEnded returns a channel that is closed when the command itself has ended.
func (g *Group) LeaderEnded() <-chan struct{} { return g.leaderEnded }

// Ended returns a channel that is closed when all processes of the group have ended.
func (g *Group) Ended() <-chan struct{} { return g.ended }

// Status returns the exit status of a command that has ended. As in a shell, it is 128 plus the
// number of the signal that has killed the command.
func (g *Group) Status() int { return g.status }

// Terminate sends SIGTERM to the group, and continues its stopped processes, so that they handle it.
func (g *Group) Terminate() {
	_ = syscall.Kill(-g.id, syscall.SIGTERM)
	_ = syscall.Kill(-g.id, syscall.SIGCONT)
}

// Kill sends SIGKILL to the group.
func (g *Group) Kill() {
	_ = syscall.Kill(-g.id, syscall.SIGKILL)
	now := time.Now()
	g.killed.CompareAndSwap(nil, &now)
}
