//go:build unix && !linux

package process

import "syscall"

// childAttributes gives a child a process group of its own. Only Linux can also kill the child when
// dengine-up exits: on other systems, the nodes keep running if dengine-up is killed.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}

// IsStopped returns false, because only Linux has a file with the state of a process.
func IsStopped(int) bool { return false }

// listProcesses returns false, because only Linux has files that describe the processes.
func listProcesses() (all []entry, ok bool) { return nil, false }
