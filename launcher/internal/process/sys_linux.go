package process

import (
	"os"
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

// listProcesses returns every process that could be a child's descendant. It skips zombies, which
// are never reaped in a container without an init process. ok is false if /proc is missing or
// belongs to a different PID namespace.
func listProcesses() (all []procInfo, ok bool) {
	if self, err := procfs.Self(); err != nil || self.PID != os.Getpid() {
		return nil, false
	}
	procs, err := procfs.AllProcs()
	if err != nil {
		return nil, false
	}

	ownGroup := syscall.Getpgrp()
	for _, proc := range procs {
		stat, err := proc.Stat()
		// Check the thread count too: the main thread can be a zombie while other threads still
		// hold the ports.
		if err != nil || (stat.State == "Z" && stat.NumThreads == 1) {
			continue
		}

		if stat.PGRP > 1 && stat.PGRP != ownGroup { // kill(2) treats -1 as all processes and 0 as our own group
			all = append(all, procInfo{stat.PID, stat.PPID, stat.PGRP})
		}
	}
	return all, true
}
