//go:build !linux

package procgroup

import "syscall"

// commandAttr returns the process attributes for a command that joins the process group pgid, or leads a new
// one if that is 0.
func commandAttr(pgid int) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pgid: pgid}
}

// adoptOrphans is a no-op because only Linux has subreapers.
func adoptOrphans() {}

// setProcessName does nothing, because only proctable.List needs the name.
func setProcessName(string) {}

// ownProgram returns self, since there is no other way to run this program.
func ownProgram(self string) string { return self }
