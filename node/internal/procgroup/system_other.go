//go:build !linux

package procgroup

import "syscall"

// commandAttr returns the process attributes for the command.
func commandAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// adoptOrphans is a no-op because only Linux has subreapers.
func adoptOrphans() {}

// listProcesses reports that the process table is unavailable.
func listProcesses() ([]Process, bool) { return nil, false }

// setProcessName does nothing, because only listProcesses needs the name.
func setProcessName(string) {}
