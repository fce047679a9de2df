package procgroup

import (
	"os"
	"strconv"
	"strings"
	"syscall"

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

// listProcesses reads the process table from /proc, and reports whether that was possible.
func listProcesses() ([]Process, bool) {
	// A /proc that belongs to another PID namespace would make us signal the wrong processes.
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil, false
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, false
	}

	var all []Process
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err == nil {
			if p, ok := readProcess(pid); ok {
				all = append(all, p)
			}
		}
	}
	return all, true
}

// readProcess parses /proc/PID/stat; see proc_pid_stat(5). It returns false if the process is gone.
func readProcess(pid int) (Process, bool) {
	data, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	_, stat, _ := strings.Cut(string(data), "(")
	nameEnd := strings.LastIndexByte(stat, ')') // the name may contain anything

	const state, parent, pgid, session, threads = 0, 1, 2, 3, 17
	fields := strings.Fields(stat[nameEnd+1:])
	if nameEnd < 0 || len(fields) <= threads {
		return Process{}, false
	}
	number := func(field int) int {
		n, _ := strconv.Atoi(fields[field])
		return n
	}

	return Process{
		PID: pid, Name: stat[:nameEnd], parent: number(parent), pgid: number(pgid), session: number(session),
		zombie: fields[state] == "Z" && number(threads) <= 1, // the state is only that of the main thread
	}, true
}
