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
	hasLeader := make(map[int]bool)
	for _, p := range related {
		hasLeader[p.Session] = hasLeader[p.Session] || p.PID == p.Session
	}

	procs = proctable.Select(related, func(p proctable.Process, parentBelongs bool) bool {
		// An orphan in a session that still has its leader shares the leader's fate.
		adopted := p.Parent == t.root || (parentBelongs && guards[p.Parent]) // a nested lock's guard adopts orphans too
		if p.PID == t.command || (parentBelongs && !adopted) || (adopted && !hasLeader[p.Session]) {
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
			t.kill(interval == maxPollInterval) // repeatedly, since a process may have forked since we listed it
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
				t.terminate()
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
		t.state.Exited = true
		t.state.Result.Status = status.ExitStatus()
		if status.Signaled() {
			t.state.Result.Status = 128 + int(status.Signal())
		}
		send(t.state)
	}
}
