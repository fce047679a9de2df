//go:build unix && !linux

package process

import "syscall"

// childAttributes puts a child in its own process group. Unlike on Linux, the child keeps running
// if dengine-up is killed.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}

// IsStopped always returns false, since the check relies on Linux's /proc.
func IsStopped(int) bool { return false }
