package procgroup

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// prepareLeader returns the process attributes for the command. Pdeathsig ensures that the command
// is killed even if both this process and the guard die. It also makes this process a subreaper,
// because PID 1 in a container often fails to reap orphans.
func prepareLeader() *syscall.SysProcAttr {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // if this fails, zombies can delay our exit until SIGKILL
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// keepParentDeathSignal sets Pdeathsig on the calling thread, which is the only one that survives
// execve(2).
func keepParentDeathSignal() {
	_ = unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(syscall.SIGKILL), 0, 0, 0)
}
