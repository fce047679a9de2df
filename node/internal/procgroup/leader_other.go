//go:build !linux

package procgroup

import "syscall"

// prepareLeader returns the attributes of the command.
func prepareLeader() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// keepParentDeathSignal does nothing, because only Linux has that signal.
func keepParentDeathSignal() {}
