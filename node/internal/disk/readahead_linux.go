package disk

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// EnableReadahead undoes MADV_RANDOM for this process's memory mappings of the file at path. It is
// meant for mappings that a library does not expose, and finds them as described in
// proc_pid_maps(5). It ignores errors, since only speed is at stake.
func EnableReadahead(path string) {
	path, _ = filepath.Abs(path)
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return
	}

	mappings, _ := os.ReadFile("/proc/self/maps")
	for line := range strings.Lines(string(mappings)) {
		if !strings.HasSuffix(line, " "+path+"\n") {
			continue
		}

		var start, end uintptr
		if _, err := fmt.Sscanf(line, "%x-%x", &start, &end); err == nil {
			_, _, _ = unix.Syscall(unix.SYS_MADVISE, start, end-start, unix.MADV_NORMAL)
		}
	}
}
