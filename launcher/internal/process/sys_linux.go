package process

import (
	"strings"
	"syscall"

	"github.com/prometheus/procfs"
)

// childAttributes puts a child in its own process group, so that Ctrl-C only reaches dengine-up. It
// also tells the kernel to kill the child if dengine-up exits for any reason.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// IsStopped reports whether a process has been suspended by SIGSTOP or Ctrl-Z.
func IsStopped(pid int) bool {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return false
	}
	stat, err := proc.Stat()
	return err == nil && strings.EqualFold(stat.State, "T")
}
