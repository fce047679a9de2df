package access

import (
	"os"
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
	path, err := realPath(path)
	return err == nil && findMount(path).point == path
}

// findMount returns the innermost mount that holds path, which must be resolved. It returns the zero value if
// the system doesn't say.
func findMount(path string) (found mount) {
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace

	table, _ := os.ReadFile("/proc/self/mountinfo") // see proc_pid_mountinfo(5)
	for line := range strings.Lines(string(table)) {
		fields := strings.Split(line, " ")
		if len(fields) < 5 {
			continue
		}
		point := unescape(fields[4])
		if len(point) >= len(found.point) && strings.HasPrefix(path+"/", strings.TrimSuffix(point, "/")+"/") {
			found = mount{point: point, source: unescape(fields[3])}
		}
	}
	return found
}
