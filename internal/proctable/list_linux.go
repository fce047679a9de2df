package proctable

import (
	"os"

	"github.com/prometheus/procfs"
)

// List reads the process table from /proc, and reports whether that was possible. The result is not a
// snapshot, since processes can start and exit while it is being read.
func List() (all []Process, ok bool) {
	// A /proc that belongs to another PID namespace would make callers signal the wrong processes.
	if self, err := procfs.Self(); err != nil || self.PID != os.Getpid() {
		return nil, false
	}
	procs, err := procfs.AllProcs()
	if err != nil {
		return nil, false
	}

	for _, proc := range procs {
		stat, err := proc.Stat()
		if err != nil { // the process is gone
			continue
		}
		all = append(all, Process{
			PID: stat.PID, Name: stat.Comm, Parent: stat.PPID, Group: stat.PGRP, Session: stat.Session,
			Exited: stat.State == "Z" && stat.NumThreads <= 1, // the state is only that of the main thread
		})
	}
	return all, true
}
