//go:build !linux

package harness

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// childAttr puts a child in its own process group, out of reach of Ctrl-C.
func childAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// exited reports whether a process is gone or is a zombie.
func exited(pid int) bool {
	state, err := exec.Command("ps", "-o", "stat=", "-p", strconv.Itoa(pid)).Output()
	return err != nil || bytes.Contains(state, []byte("Z"))
}

// SyncData flushes a file's contents to disk.
func SyncData(f *os.File) error { return f.Sync() }

// ForceUnmount unmounts a file system even if it is busy.
func ForceUnmount(path string) error { return unix.Unmount(path, unix.MNT_FORCE) }

// The remaining features require Linux.

func unshareMounts() error                     { return errors.ErrUnsupported }
func mountTmpfs(_, _ string) error             { return errors.ErrUnsupported }
func remountTmpfs(_, _ string) error           { return errors.ErrUnsupported }
func (*Process) blackholeSockets() error       { return errors.ErrUnsupported }
func reportsArrivalTimes(int) bool             { return false }
func dropPackets(int) error                    { return errors.ErrUnsupported }
func canDropPackets(int) bool                  { return false }
func punchHole(*os.File) error                 { return errors.ErrUnsupported }
func fuseOutlivesUnmount(string) (bool, error) { return false, nil }
