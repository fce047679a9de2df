package process

import (
	"bytes"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// childAttributes gives a child a process group of its own, so that Ctrl-C in the terminal reaches
// only dengine-up. The kernel kills the child when dengine-up exits for any reason.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// Positions in the result of readStat; see proc_pid_stat(5).
const (
	statState   = 0
	statParent  = 1
	statGroup   = 2
	statThreads = 17
)

// readStat returns the fields of /proc/PID/stat that follow the name, or nil if there is no such
// process.
func readStat(pid int) []string {
	stat, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	// The name is in parentheses, and may contain any character.
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(fields) <= statThreads {
		return nil
	}
	return fields
}

// IsStopped reports whether a process is stopped by SIGSTOP or Ctrl-Z.
func IsStopped(pid int) bool {
	stat := readStat(pid)
	return stat != nil && strings.EqualFold(stat[statState], "T")
}

// listProcesses returns the processes that a child may have started. It leaves out zombies, which
// stay for ever in a container without an init process. ok is false if /proc is missing, or has the
// process ids of another namespace.
func listProcesses() (all []entry, ok bool) {
	self, _ := os.Readlink("/proc/self")
	files, err := os.ReadDir("/proc")
	if err != nil || self != strconv.Itoa(os.Getpid()) {
		return nil, false
	}
	ownGroup := syscall.Getpgrp()
	for _, file := range files {
		pid, err := strconv.Atoi(file.Name())
		if err != nil {
			continue
		}
		stat := readStat(pid)
		// The first thread is a zombie already while the others still hold the ports.
		if stat == nil || (stat[statState] == "Z" && stat[statThreads] == "1") {
			continue
		}
		parent, _ := strconv.Atoi(stat[statParent])
		group, _ := strconv.Atoi(stat[statGroup])
		if group > 1 && group != ownGroup { // for kill(2), -1 means all processes, and 0 the caller's group
			all = append(all, entry{pid, parent, group})
		}
	}
	return all, true
}
