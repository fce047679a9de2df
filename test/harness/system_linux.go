package harness

import (
	"bytes"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// childAttr puts a child in its own process group, out of reach of Ctrl-C, and has the kernel kill
// it when this process exits.
func childAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// exited reports whether a process is gone, or is a zombie with no running threads.
func exited(pid int) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return true
	}
	zombie := bytes.Contains(status, []byte("\nState:\tZ"))
	return zombie && bytes.Contains(status, []byte("\nThreads:\t1\n"))
}

// unshareMounts moves the calling thread to a private mount namespace.
func unshareMounts() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	return unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
}

func mountTmpfs(path, options string) error {
	return unix.Mount("tmpfs", path, "tmpfs", 0, options)
}

func remountTmpfs(path, options string) error {
	return unix.Mount("tmpfs", path, "tmpfs", unix.MS_REMOUNT, options)
}

// SyncData flushes a file's contents to disk.
func SyncData(f *os.File) error { return unix.Fdatasync(int(f.Fd())) }

// ForceUnmount unmounts a file system even if it is busy.
func ForceUnmount(path string) error { return unix.Unmount(path, unix.MNT_DETACH) }

// reportsArrivalTimes reports whether the time since an idle socket last received data advances.
func reportsArrivalTimes(fd int) bool {
	// The kernel counts in ticks of at most 10 ms.
	tick := time.Tick(10 * time.Millisecond)
	for range 10 {
		<-tick
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil && info.Last_data_recv > 0 {
			return true
		}
	}
	return false
}
