package process

import (
	"bytes"
	"os"
	"strconv"
	"syscall"
)

// childAttributes gives a child a process group of its own, so that Ctrl-C in the terminal reaches
// only dengine-up. The kernel kills the child when dengine-up ends for any reason.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// IsStopped reports whether a process is stopped by SIGSTOP or Ctrl-Z.
func IsStopped(pid int) bool {
	stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return false
	}
	// The state follows the name, which is in parentheses and may contain any character.
	i := bytes.LastIndexByte(stat, ')')
	return i >= 0 && i+2 < len(stat) && (stat[i+2] == 'T' || stat[i+2] == 't')
}
