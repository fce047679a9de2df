package process

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// portOwners maps each listening TCP port to a description of its owner, such as "used by nginx
// (pid 812)". Other users' processes are only visible to root.
func portOwners() map[string]string {
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}

	// Ignore errors, since IPv6 may be disabled.
	v4, _ := fs.NetTCP()  //nolint:staticcheck // deprecated in favour of netlink, which would be a new dependency
	v6, _ := fs.NetTCP6() //nolint:staticcheck // as above

	ports := make(map[string]string) // keyed by the socket's link target in /proc/PID/fd
	for _, socket := range slices.Concat(v4, v6) {
		if socket.St == unix.BPF_TCP_LISTEN {
			ports[fmt.Sprintf("socket:[%d]", socket.Inode)] = strconv.FormatUint(socket.LocalPort, 10)
		}
	}

	owners := make(map[string]string)
	procs, _ := fs.AllProcs()
	for _, proc := range procs {
		targets, _ := proc.FileDescriptorTargets() // fails for other users' processes
		for _, target := range targets {
			if port := ports[target]; port != "" {
				name, _ := proc.Comm() // fails if the process has just exited
				owners[port] = fmt.Sprintf("used by %s (pid %d)", name, proc.PID)
			}
		}
	}
	return owners
}
