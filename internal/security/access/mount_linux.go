package access

import (
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// isMountPoint reports whether the file that path leads to is mounted on its own. It returns false if the
// system doesn't say.
func isMountPoint(path string) bool {
	var stat unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, 0, 0, &stat)
	if err == nil && stat.Attributes_mask&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		return stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
	}
	return isInMountTable(path) // before Linux 5.8, or in a sandbox
}

// isInMountTable is like isMountPoint, but also counts a mount that a later one hides.
func isInMountTable(path string) bool {
	path, err := filepath.Abs(path)
	if err != nil {
		return false
	}
	path, err = filepath.EvalSymlinks(path)
	if err != nil {
		return false
	}
	escaped := strings.NewReplacer(" ", `\040`, "\t", `\011`, "\n", `\012`, `\`, `\134`).Replace(path)

	table, _ := os.ReadFile("/proc/self/mountinfo") // see proc_pid_mountinfo(5)
	for line := range strings.Lines(string(table)) {
		if fields := strings.Split(line, " "); len(fields) > 4 && fields[4] == escaped {
			return true
		}
	}
	return false
}
