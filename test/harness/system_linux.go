package harness

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// childAttr puts a child in its own process group, out of reach of Ctrl-C, and has the kernel kill
// it when this process exits.
func childAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// exited reports whether a process is gone, or is a zombie with no running threads.
func exited(pid int) bool {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return true
	}
	stat, err := proc.Stat()
	return err != nil || (stat.State == "Z" && stat.NumThreads == 1)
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

// dropPackets makes a TCP socket drop all incoming packets.
func dropPackets(fd int) error {
	// Packets are sent with a TTL of 64, so requiring a higher one drops them all. Unlike a socket
	// filter, this works without root.
	const maxTTL = 255
	return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MINTTL, maxTTL)
}

// canDropPackets reports whether dropPackets has any effect. It reads the option, because a kernel may
// accept and ignore it.
func canDropPackets(fd int) bool {
	_, err := unix.GetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MINTTL)
	return err == nil
}

func punchHole(f *os.File) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, 4096)
}

// fuseOutlivesUnmount mounts and unmounts a FUSE file system on dir without serving it, and reports
// whether its connection is still open.
func fuseOutlivesUnmount(dir string) (bool, error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return false, nil
	}
	defer unix.Close(fd)

	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=%d,group_id=%d", fd, os.Geteuid(), os.Getegid())
	if unix.Mount("probe", dir, "fuse", 0, options) != nil {
		return false, nil
	}
	if err := ForceUnmount(dir); err != nil {
		return false, fmt.Errorf("unmount %s: %w", dir, err)
	}

	_, err = unix.Read(fd, make([]byte, 1<<20))
	return !errors.Is(err, unix.ENODEV), nil
}
