package procgroup

import (
	"errors"
	"maps"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/proctable"
	"golang.org/x/sys/unix"
)

// Once the command has exited, we check for remaining processes at growing intervals. SIGCHLD is not
// enough, because a process can also leave the job by starting a session.
const (
	minPollInterval = 10 * time.Millisecond
	maxPollInterval = 500 * time.Millisecond
)

// A tree is a job as seen by the process that it descends from.
type tree struct {
	root    int // the process that adopts the job's orphans
	command int // the command's PID, or 0 once it has been reaped
	pgid    int // the command's process group, or 0 once that is empty, since the ID may then be reused
	spared  int // a process group that is not part of the job
	state   report

	// sessions holds the sessions in which even an orphan belongs to the job: our own, and those that the
	// job had when it was signalled.
	sessions map[int]bool
}

func newTree(root, pgid int) *tree {
	session, _ := unix.Getsid(0) // cannot fail for the calling process
	return &tree{root: root, pgid: pgid, sessions: map[int]bool{session: true}}
}

// members returns the job's running processes, along with t.sessions and any others that they are in.
func (t *tree) members(all []proctable.Process) (procs []proctable.Process, sessions map[int]bool) {
	related := proctable.Select(all, func(p proctable.Process, parentBelongs bool) bool {
		return parentBelongs || p.Parent == t.root || (t.pgid != 0 && p.Group == t.pgid)
	})
	related = slices.DeleteFunc(related, func(p proctable.Process) bool { return t.spared != 0 && p.Group == t.spared })

	sessions = maps.Clone(t.sessions)
	guards := guardsIn(related)
	procs = proctable.Select(related, func(p proctable.Process, parentBelongs bool) bool {
		if parentBelongs && !guards[p.Parent] { // a nested lock's guard also adopts daemons
			sessions[p.Session] = true
		}
		return sessions[p.Session]
	})
	return procs, sessions
}

// guardsIn returns the PIDs of the guards among procs.
func guardsIn(procs []proctable.Process) map[int]bool {
	guards := make(map[int]bool)
	for _, p := range procs {
		if p.Name == guardName {
			guards[p.PID] = true
		}
	}
	return guards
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
		all, listed := proctable.List()
		procs, _ := t.members(all)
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

// signal sends the signals to each process of the job.
func (t *tree) signal(signals ...syscall.Signal) {
	// List them before any signal. That spares what they start in order to clean up, and a parent that has
	// exited no longer ties its children's session to the job.
	all, _ := proctable.List()
	procs, sessions := t.members(all)
	t.sessions = sessions

	if signals[0] != syscall.SIGKILL {
		procs = withoutNestedJobs(procs)
	}
	procs = slices.DeleteFunc(procs, func(p proctable.Process) bool { return t.pgid != 0 && p.Group == t.pgid })

	for _, sig := range signals {
		_ = t.signalGroup(sig)
		for _, p := range procs {
			_ = syscall.Kill(p.PID, sig) // it may have exited, or belong to another user
		}
	}
}

// withoutNestedJobs removes any guards and their descendants from procs. Their own lock passes a signal
// on to them, and a second one would interrupt their cleanup.
func withoutNestedJobs(procs []proctable.Process) []proctable.Process {
	nested := proctable.Select(procs, func(p proctable.Process, parentBelongs bool) bool { return parentBelongs || p.Name == guardName })
	return slices.DeleteFunc(procs, func(p proctable.Process) bool { return slices.Contains(nested, p) })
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
