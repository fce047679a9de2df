package procgroup

import (
	"os"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// commandAttr returns the process attributes for the command. Pdeathsig ensures that the command is
// killed even if both the guard and its parent die.
func commandAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// adoptOrphans makes this process a subreaper, so that a process remains our descendant when its parent
// exits.
func adoptOrphans() {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // if this fails, we only find orphans in the command's group
}

// setProcessName sets the name that listProcesses reports for this process.
func setProcessName(name string) {
	if comm, err := os.OpenFile("/proc/self/comm", os.O_WRONLY, 0); err == nil { // without /proc, nobody can list it either
		_, _ = comm.WriteString(name)
		comm.Close()
	}
}

// listProcesses reads the process table from /proc, and reports whether that was possible.
func listProcesses() ([]Process, bool) {
	// A /proc that belongs to another PID namespace would make us signal the wrong processes.
	if self, err := procfs.Self(); err != nil || self.PID != os.Getpid() {
		return nil, false
	}
	procs, err := procfs.AllProcs()
	if err != nil {
		return nil, false
	}

	var all []Process
	for _, proc := range procs {
		stat, err := proc.Stat()
		if err != nil { // the process is gone
			continue
		}
		all = append(all, Process{
			PID: stat.PID, Name: stat.Comm, parent: stat.PPID, pgid: stat.PGRP, session: stat.Session,
			zombie: stat.State == "Z" && stat.NumThreads <= 1, // the state is only that of the main thread
		})
	}
	return all, true
}
