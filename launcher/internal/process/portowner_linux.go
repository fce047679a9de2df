package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// tcpListen is how /proc/net/tcp encodes the LISTEN state.
const tcpListen = "0A"

// portOwners maps each listening TCP port to a description of its owner, such as "used by nginx
// (pid 812)". Other users' processes are only visible to root.
func portOwners() map[string]string {
	ports := make(map[string]string) // keyed by the socket's link target in /proc/PID/fd
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		text, _ := os.ReadFile(table) // IPv6 may be disabled
		for line := range strings.Lines(string(text)) {
			fields := strings.Fields(line)
			if len(fields) < 10 || fields[3] != tcpListen {
				continue
			}
			_, hex, _ := strings.Cut(fields[1], ":")
			if port, err := strconv.ParseUint(hex, 16, 16); err == nil {
				ports["socket:["+fields[9]+"]"] = strconv.FormatUint(port, 10)
			}
		}
	}

	out := make(map[string]string)
	fds, _ := filepath.Glob("/proc/[0-9]*/fd/*") // fails only for a malformed pattern
	for _, fd := range fds {
		socket, _ := os.Readlink(fd) // fails for other users' processes
		if port := ports[socket]; port != "" {
			pid := strings.Split(fd, "/")[2]
			name, _ := os.ReadFile("/proc/" + pid + "/comm") // fails if the process has just exited
			out[port] = fmt.Sprintf("used by %s (pid %s)", strings.TrimSpace(string(name)), pid)
		}
	}
	return out
}
