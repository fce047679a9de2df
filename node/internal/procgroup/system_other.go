//go:build !linux

package procgroup

import "syscall"

// commandAttr returns the process attributes for the command.
func commandAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// adoptOrphans is a no-op because only Linux has subreapers.
func adoptOrphans() {}

// setProcessName does nothing, because only proctable.List needs the name.
func setProcessName(string) {}

// ownProgram returns self, since there is no other way to run this program.
func ownProgram(self string) string { return self }
