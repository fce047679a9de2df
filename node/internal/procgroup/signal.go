package procgroup

import (
	"errors"
	"slices"
	"syscall"

	"github.com/dengine/dengine/internal/proctable"
)

// terminate asks each process of the job to exit, and resumes those that are stopped.
func (t *tree) terminate() {
	procs := withoutNestedJobs(t.targets())
	recipients := slices.DeleteFunc(slices.Clone(procs), func(p proctable.Process) bool {
		return isWaitingSu(p, procs) || relaysToWaitingSu(p, procs)
	})

	if len(recipients) == len(procs) {
		t.signal(procs, syscall.SIGTERM)
	} else { // a signal to the group could reach su
		for _, p := range recipients {
			_ = syscall.Kill(p.PID, syscall.SIGTERM)
		}
	}
	t.signal(procs, syscall.SIGCONT)
}

// kill kills each process of the job. It leaves nested guards for later unless they are overdue, because
// only they can tell a command that leads its own session from a daemon. They kill it once their lock dies.
func (t *tree) kill(overdue bool) {
	procs := t.targets()
	if !overdue {
		procs = slices.DeleteFunc(procs, func(p proctable.Process) bool { return p.Name == guardName })
	}
	t.signal(procs, syscall.SIGKILL)
}

// targets returns the job's processes, and makes their sessions part of the job for good. Call it before
// sending any signal. That spares what they start in order to clean up, and a parent that has exited no
// longer ties its children's session to the job.
func (t *tree) targets() []proctable.Process {
	all, _ := proctable.List()
	procs, sessions := t.members(all)
	t.sessions = sessions

	// The list may hide a command that has changed its user, and that command may have left our group.
	if t.command != 0 && !slices.ContainsFunc(procs, func(p proctable.Process) bool { return p.PID == t.command }) {
		group, _ := syscall.Getpgid(t.command)
		procs = append(procs, proctable.Process{PID: t.command, Group: group})
	}
	return procs
}

// isWaitingSu reports whether p is su or runuser, and has a child among procs that we can signal ourselves.
// These programs exit along with their child, but if they receive SIGTERM, they kill it two seconds later.
func isWaitingSu(p proctable.Process, procs []proctable.Process) bool {
	if p.Name != "su" && p.Name != "runuser" {
		return false
	}
	return slices.ContainsFunc(procs, func(child proctable.Process) bool {
		return child.Parent == p.PID && syscall.Kill(child.PID, 0) == nil
	})
}

// relaysToWaitingSu reports whether p is timeout, and would pass SIGTERM on to a waiting su among procs. It
// signals its child and the process group that it leads, and exits along with that child.
func relaysToWaitingSu(p proctable.Process, procs []proctable.Process) bool {
	if p.Name != "timeout" {
		return false
	}
	return slices.ContainsFunc(procs, func(su proctable.Process) bool {
		return (su.Parent == p.PID || su.Group == p.PID) && isWaitingSu(su, procs)
	})
}

// withoutNestedJobs removes any guards and their descendants from procs. Their own lock passes a signal
// on to them, and a second one would interrupt their cleanup.
func withoutNestedJobs(procs []proctable.Process) []proctable.Process {
	nested := proctable.Select(procs, func(p proctable.Process, parentBelongs bool) bool { return parentBelongs || p.Name == guardName })
	return slices.DeleteFunc(procs, func(p proctable.Process) bool { return slices.Contains(nested, p) })
}

// signal sends sig to the command's process group, and to those of procs that are outside it.
func (t *tree) signal(procs []proctable.Process, sig syscall.Signal) {
	_ = t.signalGroup(sig)
	for _, p := range procs {
		if t.pgid == 0 || p.Group != t.pgid {
			_ = syscall.Kill(p.PID, sig) // it may have exited, or belong to another user
		}
	}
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
