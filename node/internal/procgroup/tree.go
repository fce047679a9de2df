package procgroup

import (
	"errors"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Once the command has exited, we check for remaining processes at growing intervals. SIGCHLD is not
// enough, because a process can also leave the job by starting a session.
const (
	minPollInterval = 10 * time.Millisecond
	maxPollInterval = 500 * time.Millisecond
)

// A Process is an entry in the system's process table.
type Process struct {
	PID  int
	Name string // the program's name, without arguments; any process can change its own

	parent, pgid, session int
	zombie                bool
}

// members returns the running processes in our session that descend from root or belong to the process
// group pgid.
func members(all []Process, root, pgid int) []Process {
	parents := make(map[int]int)
	for _, p := range all {
		parents[p.PID] = p.parent
	}
	descends := func(pid int) bool {
		for range all { // the list is not a snapshot, so it could contain a cycle
			if pid = parents[pid]; pid == root || pid == 0 {
				break
			}
		}
		return pid == root
	}

	session, _ := unix.Getsid(0) // cannot fail for the calling process
	return slices.DeleteFunc(all, func(p Process) bool {
		related := descends(p.PID) || (pgid != 0 && p.pgid == pgid)
		return p.zombie || p.session != session || !related
	})
}

// A tree is a job as seen by the process that it descends from.
type tree struct {
	command int // the command's PID, or 0 once it has been reaped
	pgid    int // the command's process group, or 0 once that is empty, since the ID may then be reused
	spared  int // a process group that is not part of the job
	state   report
}

// supervise reaps children until the job has ended, and calls send whenever its state changes. A value
// from requests terminates the job. Once requests is closed, or if it is nil, the job is killed.
func (t *tree) supervise(requests <-chan struct{}, send func(report)) {
	sigchld := make(chan os.Signal, 1)
	signal.Notify(sigchld, syscall.SIGCHLD)
	defer signal.Stop(sigchld)

	interval := minPollInterval
	for t.running(send) {
		killing := requests == nil
		if killing {
			t.signal(syscall.SIGKILL) // repeatedly, since a process may have forked since we listed it
		}

		var poll <-chan time.Time
		if killing || t.command == 0 {
			poll = time.After(interval)
			interval = min(2*interval, maxPollInterval)
		}

		select {
		case <-sigchld:
		case <-poll:
		case _, ok := <-requests:
			if t.command == 0 && t.running(send) {
				t.state.Result.CutShort = true
			}
			if ok {
				t.signal(syscall.SIGTERM, syscall.SIGCONT)
			} else {
				requests, interval = nil, minPollInterval
			}
		}
	}

	t.state.Done = true
	send(t.state)
}

// running reaps children and reports whether any process of the job is left.
func (t *tree) running(send func(report)) bool {
	_, hasChildren := t.reap(send)
	for t.command == 0 {
		groupErr := t.signalGroup(0)
		if t.pgid == 0 && !hasChildren {
			return false
		}

		// The list may hide other users' processes, but it does tell zombies from running ones.
		procs, listed := t.list()
		if len(procs) > 0 || errors.Is(groupErr, syscall.EPERM) || (groupErr == nil && !listed) {
			break
		}

		// The list misses a process if its parent forked it and exited while we were reading. In that case,
		// one of our children has exited too.
		var reaped bool
		if reaped, hasChildren = t.reap(send); !reaped {
			return false
		}
	}
	return true
}

// reap reaps all exited children, and calls send if the command is one of them.
func (t *tree) reap(send func(report)) (reaped, hasChildren bool) {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		if pid <= 0 {
			return reaped, !errors.Is(err, syscall.ECHILD)
		}
		reaped = true
		if pid != t.command {
			continue
		}

		t.command = 0
		t.state = report{PID: pid, Exited: true, Result: Result{Status: status.ExitStatus()}}
		if status.Signaled() {
			t.state.Result.Status = 128 + int(status.Signal())
		}
		send(t.state)
	}
}

// list returns the job's processes. listed is false if the system doesn't list processes.
func (t *tree) list() (procs []Process, listed bool) {
	all, listed := listProcesses()
	procs = members(all, os.Getpid(), t.pgid)
	return slices.DeleteFunc(procs, func(p Process) bool { return t.spared != 0 && p.pgid == t.spared }), listed
}

// signal sends the signals to each process of the job.
func (t *tree) signal(signals ...syscall.Signal) {
	procs, _ := t.list() // before any signal, so as to spare what the processes start in order to clean up
	if signals[0] != syscall.SIGKILL {
		procs = withoutNestedJobs(procs)
	}
	procs = slices.DeleteFunc(procs, func(p Process) bool { return t.pgid != 0 && p.pgid == t.pgid })

	for _, sig := range signals {
		_ = t.signalGroup(sig)
		for _, p := range procs {
			_ = syscall.Kill(p.PID, sig) // it may have exited, or belong to another user
		}
	}
}

// withoutNestedJobs removes any guards and their descendants from procs. Their own lock passes a signal
// on to them, and a second one would interrupt their cleanup.
func withoutNestedJobs(procs []Process) []Process {
	for _, guard := range slices.Clone(procs) {
		if guard.Name == guardName {
			nested := append(members(slices.Clone(procs), guard.PID, 0), guard)
			procs = slices.DeleteFunc(procs, func(p Process) bool { return slices.Contains(nested, p) })
		}
	}
	return procs
}

// signalGroup sends sig to the command's process group, unless that has been found empty.
func (t *tree) signalGroup(sig syscall.Signal) error {
	if t.pgid == 0 {
		return syscall.ESRCH
	}

	err := syscall.Kill(-t.pgid, sig)
	if errors.Is(err, syscall.ESRCH) {
		t.pgid = 0
	}
	return err
}
