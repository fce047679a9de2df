package disk

import (
	"path/filepath"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// EnableReadahead undoes MADV_RANDOM for this process's memory mappings of the file at path. It is
// meant for mappings that a library does not expose. It ignores errors, since only speed is at
// stake.
func EnableReadahead(path string) {
	path, _ = filepath.Abs(path)
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return
	}
	path = strings.Join(strings.Fields(path), " ") // procfs collapses white space in the same way

	self, err := procfs.Self()
	if err != nil {
		return
	}
	mappings, _ := self.ProcMaps()
	for _, m := range mappings {
		if m.Pathname == path {
			_, _, _ = unix.Syscall(unix.SYS_MADVISE, m.StartAddr, m.EndAddr-m.StartAddr, unix.MADV_NORMAL)
		}
	}
}
