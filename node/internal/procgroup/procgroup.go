// Package procgroup runs a command as the leader of a process group that does not outlive this process.
// It is for "dengine-node lock", which must know when all of its command's processes have exited.
//
// A process that calls Start must not wait for other children, because a Group reaps them all.
package procgroup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// pollInterval is how often a group without its leader is checked for other processes. They need
	// not be children of this process, so no signal reports their exit.
	pollInterval = 10 * time.Millisecond
	// zombieTime is how long after SIGKILL a group counts as alive. What remains then runs no more
	// code: a zombie stays in its group for as long as its parent does not reap it.
	zombieTime = time.Second
)

// Group is a command with those descendants that have stayed in its process group. One goroutine owns
// the guard and reaps the children, and has done so when Ended is closed.
type Group struct {
	id          int
	status      int
	killed      atomic.Pointer[time.Time] // when SIGKILL was first sent
	leaderEnded chan struct{}
	ended       chan struct{}
}

// Start starts cmd, whose streams must be files or nil. It also starts this program again with the
// argument guardArg, and that process must call Guard with its further arguments.
func Start(cmd *exec.Cmd, guardArg string) (*Group, error) {
	g := &Group{leaderEnded: make(chan struct{}), ended: make(chan struct{})}
	started := make(chan error)
	go func() {
		defer close(g.ended)
		// Linux sends the signal for a parent's death when the thread that started the child exits.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		guard, orders, err := startGuard(guardArg)
		if err != nil {
			started <- fmt.Errorf("start the guard: %w", err)
			return
		}
		defer func() {
			_ = guard.Process.Kill() // before its input ends
			_ = guard.Wait()
			orders.Close()
		}()
		children := make(chan os.Signal, 1)
		signal.Notify(children, syscall.SIGCHLD)
		defer signal.Stop(children)
		g.id, err = startLeader(cmd, guard.Args, orders)
		if err != nil {
			started <- err
			return
		}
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
func startGuard(arg string) (guard *exec.Cmd, orders *os.File, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	guard = exec.Command(self, arg)
	guard.Stderr = os.Stderr
	guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	input, orders, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer input.Close()
	guard.Stdin = input
	if err := guard.Start(); err != nil {
		return nil, nil, errors.Join(err, orders.Close())
	}
	return guard, orders, nil
}

// startLeader starts the command, and returns its process id once it runs. The command begins as this
// program, which tells the guard of the group: see becomeCommand. If this process did that, it could
// be killed before, and the command's children would outlive it.
func startLeader(cmd *exec.Cmd, guardArgs []string, orders *os.File) (pid int, err error) {
	result, resultWriter, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer result.Close()
	cmd.Args = slices.Insert(cmd.Args, 0, cmd.Path)
	cmd.Path = guardArgs[0]
	cmd.SysProcAttr = prepareLeader()
	err = startWithPipes(cmd, guardArgs, orders, resultWriter)
	resultWriter.Close()
	if err != nil {
		return 0, err
	}
	if failure, _ := io.ReadAll(result); len(failure) > 0 {
		_ = cmd.Wait()
		return 0, errors.New(string(failure))
	}
	return cmd.Process.Pid, nil
}

// startWithPipes starts cmd with guardArgs and the pipes' descriptors in front of its arguments.
// Cmd.ExtraFiles would overwrite descriptors 3 and 4, which the command may have to inherit, for example
// from make's job server.
func startWithPipes(cmd *exec.Cmd, guardArgs []string, pipes ...*os.File) error {
	var fds []string
	for _, pipe := range pipes {
		fd, err := syscall.Dup(int(pipe.Fd())) // unlike the original, the copy survives execve(2)
		if err != nil {
			return err
		}
		defer syscall.Close(fd)
		fds = append(fds, strconv.Itoa(fd))
	}
	cmd.Args = slices.Concat(guardArgs, []string{"--"}, fds, cmd.Args)
	return cmd.Start()
}

// becomeCommand writes the id of this process's group to ordersFD, which is the guard's input, and
// replaces this program with the one at path. It returns only if that fails, after writing the reason
// to resultFD.
func becomeCommand(ordersFD, resultFD int, path string, args []string) {
	runtime.LockOSThread()
	keepParentDeathSignal()
	syscall.CloseOnExec(ordersFD)
	syscall.CloseOnExec(resultFD)
	_, _ = syscall.Write(ordersFD, fmt.Append(nil, os.Getpid())) // if the guard was killed, the parent still kills the group
	err := syscall.Exec(path, args, os.Environ())
	_, _ = syscall.Write(resultFD, fmt.Appendf(nil, "%s: %v", path, err))
}

// Guard reads the id of a group from its standard input, and kills the group when that input ends.
// The input ends when the process that has called Start dies. If there are arguments, this process
// becomes the command instead.
func Guard(stdin io.Reader, args []string) error {
	if len(args) > 3 {
		ordersFD, ordersErr := strconv.Atoi(args[0])
		resultFD, resultErr := strconv.Atoi(args[1])
		if err := errors.Join(ordersErr, resultErr); err != nil {
			return err
		}
		becomeCommand(ordersFD, resultFD, args[2], args[3:])
		return nil
	}
	signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM)
	text, err := io.ReadAll(stdin)
	if err != nil || len(text) == 0 {
		return err
	}
	id, err := strconv.Atoi(string(text))
	if err != nil || id <= 1 { // -1 would stand for all processes
		return fmt.Errorf("%.20q is not a process group; only the lock command should start the guard", text)
	}
	_ = syscall.Kill(-id, syscall.SIGKILL) // the group may have exited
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

// collect reaps all children that have exited, and reports whether the leader was among them.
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

// LeaderEnded returns a channel that is closed when the command itself has exited.
func (g *Group) LeaderEnded() <-chan struct{} { return g.leaderEnded }

// Ended returns a channel that is closed when all processes of the group have exited.
func (g *Group) Ended() <-chan struct{} { return g.ended }

// Status returns the exit status of a command that has exited. As in a shell, it is 128 plus the number
// of the signal that has killed the command.
func (g *Group) Status() int { return g.status }

// Terminate sends SIGTERM to the group, and continues its stopped processes, so that they handle it.
func (g *Group) Terminate() {
	_ = syscall.Kill(-g.id, syscall.SIGTERM)
	_ = syscall.Kill(-g.id, syscall.SIGCONT)
}

// Kill sends SIGKILL to the group.
func (g *Group) Kill() {
	_ = syscall.Kill(-g.id, syscall.SIGKILL)
	g.killed.CompareAndSwap(nil, new(time.Now()))
}
