// Package procgroup runs a command in a new process group that cannot outlive the current process.
// It is used by "dengine-node lock", which needs to know when the command and all of its
// descendants have exited.
//
// A Group reaps every child process, so a program that calls Start must not wait for any other
// children.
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
	// pollInterval is how often to check for remaining processes after the group leader exits. We
	// have to poll because they may not be our children, in which case there is no SIGCHLD.
	pollInterval = 10 * time.Millisecond
	// zombieTimeout is how long to wait for the group to disappear after SIGKILL. Anything left by
	// then is a zombie, which cannot run but stays in the group until its parent reaps it.
	zombieTimeout = time.Second
)

// A Group is a running command and any descendants that remain in its process group. A single
// goroutine manages the guard process and reaps children, and closes done when it has finished.
type Group struct {
	pgid       int
	status     int
	killedAt   atomic.Pointer[time.Time] // when SIGKILL was first sent
	leaderDone chan struct{}
	done       chan struct{}
}

// Start starts cmd, whose standard streams must be files or nil. It also re-executes the current
// binary with guardArg as the first argument. That process must pass its remaining arguments to
// Guard.
func Start(cmd *exec.Cmd, guardArg string) (*Group, error) {
	g := &Group{leaderDone: make(chan struct{}), done: make(chan struct{})}
	started := make(chan error)
	go func() {
		defer close(g.done)
		// Pin the thread, because Linux delivers Pdeathsig when the thread that started the child
		// exits.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()

		guard, guardPipe, err := startGuard(guardArg)
		if err != nil {
			started <- fmt.Errorf("start the guard: %w", err)
			return
		}
		defer func() {
			_ = guard.Process.Kill() // kill the guard first, so that it never sees EOF
			_ = guard.Wait()
			guardPipe.Close()
		}()

		sigchld := make(chan os.Signal, 1)
		signal.Notify(sigchld, syscall.SIGCHLD)
		defer signal.Stop(sigchld)
		g.pgid, err = startLeader(cmd, guard.Args, guardPipe)
		if err != nil {
			started <- err
			return
		}

		started <- nil
		g.wait(sigchld)
	}()

	if err := <-started; err != nil {
		<-g.done
		return nil, err
	}
	return g, nil
}

// startGuard starts the guard in its own process group, where it is safe from signals sent to other
// groups.
func startGuard(arg string) (guard *exec.Cmd, guardPipe *os.File, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	guard = exec.Command(self, arg)
	guard.Stderr = os.Stderr
	guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}

	input, guardPipe, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer input.Close()
	guard.Stdin = input
	if err := guard.Start(); err != nil {
		return nil, nil, errors.Join(err, guardPipe.Close())
	}
	return guard, guardPipe, nil
}

// startLeader starts the command and returns its PID once it is running. The child first runs our
// own binary, which reports the group ID to the guard; see execCommand. If the parent reported it
// instead, it could be killed before doing so and leave the command's children running.
func startLeader(cmd *exec.Cmd, guardArgs []string, guardPipe *os.File) (pid int, err error) {
	result, resultWriter, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer result.Close()

	cmd.Args = slices.Insert(cmd.Args, 0, cmd.Path)
	cmd.Path = guardArgs[0]
	cmd.SysProcAttr = prepareLeader()
	err = startWithPipes(cmd, guardArgs, guardPipe, resultWriter)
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

// startWithPipes starts cmd, prepending guardArgs and the pipes' file descriptor numbers to its
// arguments. We can't use Cmd.ExtraFiles because it would clobber descriptors 3 and 4, which the
// command may need to inherit, for example from make's jobserver.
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

// execCommand sends our process group ID to the guard on guardFD and then execs the program at
// path. It only returns if the exec fails, in which case it writes the error to resultFD.
func execCommand(guardFD, resultFD int, path string, args []string) {
	runtime.LockOSThread()
	keepParentDeathSignal()
	syscall.CloseOnExec(guardFD)
	syscall.CloseOnExec(resultFD)

	// Ignore errors. If the guard is dead, the parent will still kill the group.
	_, _ = syscall.Write(guardFD, fmt.Append(nil, os.Getpid()))
	err := syscall.Exec(path, args, os.Environ())
	_, _ = syscall.Write(resultFD, fmt.Appendf(nil, "%s: %v", path, err))
}

// Guard reads a process group ID from stdin and kills that group on EOF, which means that the
// process that called Start has died. If args describes a command, Guard execs it instead.
func Guard(stdin io.Reader, args []string) error {
	if len(args) > 3 {
		guardFD, guardErr := strconv.Atoi(args[0])
		resultFD, resultErr := strconv.Atoi(args[1])
		if err := errors.Join(guardErr, resultErr); err != nil {
			return err
		}
		execCommand(guardFD, resultFD, args[2], args[3:])
		return nil
	}

	signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM)
	text, err := io.ReadAll(stdin)
	if err != nil || len(text) == 0 {
		return err
	}

	pgid, err := strconv.Atoi(string(text))
	if err != nil || pgid <= 1 { // kill(-1) would signal every process
		return fmt.Errorf("%.20q is not a process group; only the lock command should start the guard", text)
	}
	_ = syscall.Kill(-pgid, syscall.SIGKILL) // the group may already be gone
	return nil
}

// wait blocks until every process in the group has exited.
func (g *Group) wait(sigchld <-chan os.Signal) {
	for !g.reap() {
		<-sigchld
	}
	close(g.leaderDone)

	for {
		g.reap()
		err := syscall.Kill(-g.pgid, 0)
		killedAt := g.killedAt.Load()
		onlyZombiesLeft := err == nil && killedAt != nil && time.Since(*killedAt) > zombieTimeout
		if errors.Is(err, syscall.ESRCH) || onlyZombiesLeft {
			return
		}
		time.Sleep(pollInterval)
	}
}

// reap reaps all exited children and reports whether the group leader was one of them.
func (g *Group) reap() (leaderExited bool) {
	for {
		var status syscall.WaitStatus
		pid, _ := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		if pid <= 0 {
			return leaderExited
		}
		if pid != g.pgid {
			continue
		}

		leaderExited = true
		g.status = status.ExitStatus()
		if status.Signaled() {
			g.status = 128 + int(status.Signal())
		}
	}
}

// LeaderDone returns a channel that is closed when the command itself has exited.
func (g *Group) LeaderDone() <-chan struct{} { return g.leaderDone }

// Done returns a channel that is closed when every process in the group has exited.
func (g *Group) Done() <-chan struct{} { return g.done }

// Status returns the command's exit status once it has exited. If it was killed by a signal, the
// status is 128 plus the signal number, as in a shell.
func (g *Group) Status() int { return g.status }

// Terminate sends SIGTERM to the group, followed by SIGCONT so that stopped processes can handle
// it. It reports whether there was any process to signal.
func (g *Group) Terminate() bool {
	err := syscall.Kill(-g.pgid, syscall.SIGTERM)
	_ = syscall.Kill(-g.pgid, syscall.SIGCONT)
	return err == nil
}

// Kill sends SIGKILL to the group.
func (g *Group) Kill() {
	_ = syscall.Kill(-g.pgid, syscall.SIGKILL)
	g.killedAt.CompareAndSwap(nil, new(time.Now()))
}
