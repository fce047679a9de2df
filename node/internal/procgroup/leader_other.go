//go:build !linux

package procgroup

import "syscall"

// prepareLeader returns the attributes of the command.
func prepareLeader() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
