// Package memlimit determines how much memory the process may use and configures the garbage
// collector accordingly. It also derives a node's connection limits from that amount.
package memlimit

import (
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"
)

// Apply returns the number of bytes that the process may allocate. This is 90% of the cgroup's or
// machine's memory, leaving the rest for the executable and the kernel, or the Go runtime's memory
// limit if that is lower. If neither GOMEMLIMIT nor the application has set a runtime limit, Apply
// sets it to the result.
func Apply() uint64 {
	available := min(machineMemory(), cgroupLimit(os.DirFS("/"))) / 10 * 9
	goLimit := debug.SetMemoryLimit(-1)                            // a negative value queries the limit without changing it
	if goLimit == math.MaxInt64 && os.Getenv("GOMEMLIMIT") == "" { // respect GOMEMLIMIT=off
		debug.SetMemoryLimit(int64(available))
	}
	return min(available, uint64(goLimit))
}

// cgroupLimit returns the lowest memory limit on the process's cgroup or any of its ancestors, or
// math.MaxInt64 if there is none. It supports both cgroup v1 and v2.
func cgroupLimit(root fs.FS) uint64 {
	limit := uint64(math.MaxInt64)
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // only exists on Linux
	for line := range strings.Lines(string(groups)) {
		// Each line has the form "id:controller:group". In cgroup v2, the controller is empty.
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controller, group, _ := strings.Cut(line, ":")
		if controller != "" && controller != "memory" {
			continue
		}

		// Ignore missing directories, since a container may have its own cgroup mounted at the
		// root.
		dir := "sys/fs/cgroup/" + controller
		for name := range strings.SplitSeq(group, "/") {
			dir = path.Join(dir, name)
			for _, file := range []string{"memory.max", "memory.high", "memory.limit_in_bytes"} {
				text, _ := fs.ReadFile(root, path.Join(dir, file))
				if n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil {
					limit = min(limit, n)
				}
			}
		}
	}
	return limit
}
