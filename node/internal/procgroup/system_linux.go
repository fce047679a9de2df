package procgroup

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// commandAttr returns the process attributes for a command that joins the process group pgid, or leads a new
// one if that is 0. Pdeathsig ensures that it is killed even if both the guard and its parent die.
func commandAttr(pgid int) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pgid: pgid, Pdeathsig: syscall.SIGKILL}
}

// adoptOrphans makes this process a subreaper, so that a process remains our descendant when its parent
// exits.
func adoptOrphans() {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // if this fails, we only find orphans in the command's group
}

// setProcessName sets the name that proctable.List reports for this process.
func setProcessName(name string) {
	if comm, err := os.OpenFile("/proc/self/comm", os.O_WRONLY, 0); err == nil { // without /proc, nobody can list it either
		_, _ = comm.WriteString(name)
		comm.Close()
	}
}

// ownProgram returns a path that runs this very program, even if its file at self has been replaced or
// removed since we started.
func ownProgram(self string) string {
	const running = "/proc/self/exe"
	if _, err := os.Stat(running); err != nil {
		return self
	}
	return running
}
