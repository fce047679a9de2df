package procgroup

import (
	"cmp"
	"os"
	"syscall"

	"github.com/dengine/dengine/internal/proctable"
)

// startCommand starts the command in a process group that the guard is not in, and returns both IDs.
//
// The command must not lead that group, or setsid(1) would fork and exit, and its job would look like a
// daemon. So the guard gives up its own group to the command. That group's ID is the guard's PID, which no
// other process can take, even if the command leaves the group empty.
//
// Without a process table, the group is all that we know of the job, so the command leads it and cannot leave.
func startCommand(path string, args []string) (pid, pgid int, err error) {
	if _, listed := proctable.List(); listed {
		// A group only exists while it has a member, so the old and the new one each need a placeholder.
		_, reapOld, err := startPlaceholder(os.Getpid())
		if err != nil {
			return 0, 0, err
		}
		defer reapOld()
		newGroup, reapNew, err := startPlaceholder(0)
		if err != nil {
			return 0, 0, err
		}
		defer reapNew()

		if err := syscall.Setpgid(0, newGroup); err != nil {
			return 0, 0, os.NewSyscallError("setpgid", err)
		}
		pgid = os.Getpid()
	}

	pid, err = syscall.ForkExec(path, args, &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: commandAttr(pgid)})
	return pid, cmp.Or(pgid, pid), err
}

// startPlaceholder puts a zombie in the process group pgid, or in a new one if that is 0. It stays there until
// reap is called. If it gets to run before it is killed, it is a guard without arguments, which does nothing.
func startPlaceholder(pgid int) (pid int, reap func(), err error) {
	pid, err = syscall.ForkExec(ownProgram(os.Args[0]), os.Args[:2], &syscall.ProcAttr{Env: os.Environ(), Sys: commandAttr(pgid)})
	if err != nil {
		return 0, nil, os.NewSyscallError("fork", err)
	}

	_ = syscall.Kill(pid, syscall.SIGKILL) // cannot fail for our own child
	return pid, func() { _, _ = syscall.Wait4(pid, nil, 0, nil) }, nil
}
