// Package memlimit finds out how much memory this process may use, and tells Go's garbage collector.
// It also derives a node's limits on connections from that memory.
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

// Apply returns how many bytes the process may allocate: nine tenths of the memory of its cgroup or
// machine, or Go's memory limit if that is lower. The last tenth is for the program's code and the
// kernel. Apply makes the result Go's memory limit, unless GOMEMLIMIT or the program has set one.
func Apply() uint64 {
	available := min(machineMemory(), cgroupLimit(os.DirFS("/"))) / 10 * 9
	goLimit := debug.SetMemoryLimit(-1)                            // a negative value only reads the limit
	if goLimit == math.MaxInt64 && os.Getenv("GOMEMLIMIT") == "" { // GOMEMLIMIT may be "off"
		debug.SetMemoryLimit(int64(available))
	}
	return min(available, uint64(goLimit))
}

// cgroupLimit returns the lowest memory limit of the process's cgroup and its ancestors, in version 1
// or 2 of cgroups. It returns math.MaxInt64 if there is none.
func cgroupLimit(root fs.FS) uint64 {
	limit := uint64(math.MaxInt64)
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // only Linux has this file
	for line := range strings.Lines(string(groups)) {
		// A line is "id:controller:group". The controller is empty in version 2.
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controller, group, _ := strings.Cut(line, ":")
		if controller != "" && controller != "memory" {
			continue
		}
		// A container may see its own group at the top, so missing directories are not errors.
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
