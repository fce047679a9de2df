package process

import (
	"bytes"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// childAttributes puts a child in its own process group, so that Ctrl-C only reaches dengine-up. It
// also tells the kernel to kill the child if dengine-up exits for any reason.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// Indexes into the fields returned by readStat; see proc_pid_stat(5).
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
	// The command name is parenthesised, but can itself contain spaces and parentheses.
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(fields) <= statThreads {
		return nil
	}
	return fields
}

// IsStopped reports whether a process has been suspended by SIGSTOP or Ctrl-Z.
func IsStopped(pid int) bool {
	stat := readStat(pid)
	return stat != nil && strings.EqualFold(stat[statState], "T")
}

// listProcesses returns every process that could be a child's descendant. It skips zombies, which
// are never reaped in a container without an init process. ok is false if /proc is missing or
// belongs to a different PID namespace.
func listProcesses() (all []procInfo, ok bool) {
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
		// Check the thread count too: the main thread can be a zombie while other threads still
		// hold the ports.
		if stat == nil || (stat[statState] == "Z" && stat[statThreads] == "1") {
			continue
		}

		parent, _ := strconv.Atoi(stat[statParent])
		group, _ := strconv.Atoi(stat[statGroup])
		if group > 1 && group != ownGroup { // kill(2) treats -1 as all processes and 0 as our own group
			all = append(all, procInfo{pid, parent, group})
		}
	}
	return all, true
}
