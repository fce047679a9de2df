// Package procgroup runs a job that cannot outlive the current process. It is used by "dengine-node
// lock", which needs to know when a command and its background work have ended.
//
// A job consists of a command and all of its descendants, except for daemons. A daemon is an orphan that
// leads its own session, along with its descendants. One that forks again after setsid(2) looks just like
// the work that "su -c 'job &'" leaves behind, so it stays part of the job. On systems other than Linux,
// the job only includes the command's process group.
//
// The lock is held until the whole job has exited, because a shell doesn't wait for filters such as
// ">(gzip >file)". A process group would be too narrow, since timeout(1) and shells with job
// control create their own. So would a session, since "su -c" runs its command in a new one. A signal
// can turn a session's leader into an orphan, so the sessions that the job has at that moment stay part
// of it.
//
// A guard process is the command's parent. It is a second instance of the same binary, because the
// container image has no shell. As a subreaper, it adopts the job's orphans, so its descendants in
// /proc are exactly the job, even after "lock" has died. "lock" could not play this part, because
// it may have inherited other children: bash makes the tee in "lock … > >(tee log)" one.
//
// Each of the two cleans up if the other dies. The guard kills the job when its pipe from "lock"
// closes. If the guard is killed, "lock" adopts the job and kills it. That includes any daemons if the
// command was still running, because it dies with the guard and its children then look the same.
//
// There is a single shutdown path (runLocked): send SIGTERM to the job, send SIGKILL after a grace
// period, and release the lock once no process is left. The lock is renewed throughout.
//
// The command runs in a separate process group. This keeps a terminal's signals from reaching it
// before "lock" has decided what to do.
//
// Terminal access never suspends "lock" or its command. Otherwise the terminal would suspend "lock"
// along with any other program in its pipeline. "lock" ignores SIGTTIN and SIGTTOU, and the command
// inherits this, so its reads from the terminal fail instead. Detaching the command from the
// terminal would stop ssh and sudo from hanging at a prompt, but jobs under sudo would then survive
// the loss of the lock.
//
// Another user's processes are out of reach. "lock" holds the lock until they have exited. If
// "lock" itself is suspended with SIGSTOP, its command keeps running, and only --if-locked protects
// its writes.
package procgroup

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"syscall"

	"github.com/dengine/dengine/internal/proctable"
)

// A report is the state of a job. The guard sends one whenever that state changes.
type report struct {
	StartError string
	Group      int  // the process group that the command was started in
	Exited     bool // the command itself has exited
	Result     Result
	Done       bool // no process is left
}

// A Result describes how a job ended.
type Result struct {
	// Status is the command's exit status. If it was killed by a signal, the status is 128 plus the
	// signal number, as in a shell.
	Status int
	// CutShort reports whether the command left processes behind that were then stopped.
	CutShort bool
}

// A Job is a running command and its descendants. They are started, signalled and reaped by a guard
// process; see Guard.
type Job struct {
	guard       *exec.Cmd
	requests    *os.File // a byte asks the guard to terminate the job, and EOF to kill it
	last        report
	err         error
	pgid        int
	inherited   []proctable.Process // everything that was running before the job
	commandDone chan struct{}
	done        chan struct{}
}

// Start starts cmd, whose standard streams must be files or nil. It does so by re-executing the current
// binary with guardArg as the first argument. That process must pass its remaining arguments to Guard.
func Start(cmd *exec.Cmd, guardArg string) (*Job, error) {
	adoptOrphans() // in case the guard is killed
	inherited, _ := proctable.List()
	requests, reports, err := startGuard(cmd, guardArg)
	if err != nil {
		return nil, fmt.Errorf("start the guard: %w", err)
	}

	j := &Job{guard: cmd, requests: requests, inherited: inherited, commandDone: make(chan struct{}), done: make(chan struct{})}
	decoder := json.NewDecoder(reports)
	if err := decoder.Decode(&j.last); err != nil || j.last.StartError != "" {
		requests.Close()
		reports.Close()
		_ = cmd.Wait()
		if j.last.StartError != "" {
			return nil, errors.New(j.last.StartError)
		}
		j.killOrphans()
		return nil, fmt.Errorf("the guard process exited: %v", cmd.ProcessState)
	}

	j.pgid = j.last.Group
	go func() {
		defer close(j.done)
		defer requests.Close()
		defer reports.Close()
		j.follow(decoder)
	}()
	return j, nil
}

// startGuard starts the guard in place of cmd, and returns our ends of its two pipes. The guard has its
// own process group, where it is safe from signals sent to ours or to the command's.
func startGuard(cmd *exec.Cmd, guardArg string) (requests, reports *os.File, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}

	guardRequests, requests, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer guardRequests.Close()
	reports, guardReports, err := os.Pipe()
	if err != nil {
		return nil, nil, errors.Join(err, requests.Close())
	}
	defer guardReports.Close()

	cmd.Args = slices.Insert(cmd.Args, 0, cmd.Path)
	cmd.Path = ownProgram(self)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := startWithPipes(cmd, []string{self, guardArg}, guardRequests, guardReports); err != nil {
		return nil, nil, errors.Join(err, requests.Close(), reports.Close())
	}
	return requests, reports, nil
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

// follow reads the guard's reports until it exits, and returns once the job has ended.
func (j *Job) follow(reports *json.Decoder) {
	for !j.last.Exited && reports.Decode(&j.last) == nil {
	}
	close(j.commandDone)
	for reports.Decode(&j.last) == nil {
	}

	_ = j.guard.Wait()
	if !j.last.Done {
		j.err = fmt.Errorf("killed the command because its guard process exited: %v", j.guard.ProcessState)
		j.killOrphans()
	}
}

// killOrphans kills whatever a dead guard has left behind, and waits for it to exit.
func (j *Job) killOrphans() {
	orphans := newTree(os.Getpid(), j.pgid)
	orphans.spared = syscall.Getpgrp()
	if !j.last.Exited {
		all, _ := proctable.List()
		for _, p := range all { // members ignores sessions without a descendant of ours
			if !slices.ContainsFunc(j.inherited, func(old proctable.Process) bool { return old.Session == p.Session }) {
				orphans.sessions[p.Session] = true
			}
		}
	}
	orphans.supervise(nil, func(report) {})
}

// CommandDone returns a channel that is closed when the command itself has exited.
func (j *Job) CommandDone() <-chan struct{} { return j.commandDone }

// Done returns a channel that is closed when every process in the job has exited.
func (j *Job) Done() <-chan struct{} { return j.done }

// Wait blocks until every process in the job has exited. It only fails if the guard was killed.
func (j *Job) Wait() (Result, error) {
	<-j.done
	return j.last.Result, j.err
}

// Processes returns the job's running processes, as far as the system lists them.
func (j *Job) Processes() []proctable.Process {
	all, _ := proctable.List()
	procs, _ := newTree(j.guard.Process.Pid, j.pgid).members(all)
	return procs
}

// Terminate sends SIGTERM to the job, followed by SIGCONT so that stopped processes can handle it.
func (j *Job) Terminate() {
	_, _ = j.requests.Write([]byte{0}) // fails if the job has ended or is being killed
}

// Kill sends SIGKILL to the job.
func (j *Job) Kill() { j.requests.Close() }
