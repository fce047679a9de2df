package procgroup

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// prepareLeader returns the attributes of the command, and makes this process the parent of its
// orphans: PID 1 in a container often does not reap zombies. Pdeathsig kills the command if this
// process dies together with the guard.
func prepareLeader() *syscall.SysProcAttr {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // without it, zombies delay the exit until SIGKILL
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// keepParentDeathSignal gives Pdeathsig to the calling thread, the only one that survives execve(2).
func keepParentDeathSignal() {
	_ = unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(syscall.SIGKILL), 0, 0, 0)
}
