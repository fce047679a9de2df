//go:build !linux

package procgroup

import "syscall"

// prepareLeader returns the process attributes for the command.
func prepareLeader() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// keepParentDeathSignal is a no-op because the parent death signal is only used on Linux.
func keepParentDeathSignal() {}
