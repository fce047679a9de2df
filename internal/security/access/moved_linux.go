package access

import (
	"cmp"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// seenMounts remembers, by their IDs, the mounts in which the tokens file has been.
//
// A mount follows its directory when the host renames it. If the host puts another directory in its place,
// a container goes on reading the old tokens, and only the mount table shows it.
type seenMounts map[uint64]seenMount

type seenMount struct {
	source string      // the directory's path in its own file system, when we first saw it
	dir    os.FileInfo // tells it from a later mount with the same ID
	err    error       // from the last check that could read the mount table
}

// checkUnmoved returns an error if path is in a mounted directory that has been renamed since the first call,
// or whose parent has. It needs Linux 5.8.
func (seen seenMounts) checkUnmoved(path string) error {
	var stat unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_MNT_ID, &stat) != nil || stat.Mask&unix.STATX_MNT_ID == 0 {
		return nil
	}
	m := seen[stat.Mnt_id]
	if m.source == "/" {
		return nil // a whole file system has no name to change, so most hosts read the table only once
	}

	table, _ := os.ReadFile("/proc/self/mountinfo")
	source, point := findMount(string(table), stat.Mnt_id)
	dir, err := os.Stat(point)
	if err != nil {
		return m.err
	}

	if source != m.source && os.SameFile(dir, m.dir) {
		m.err = fmt.Errorf("the directory mounted at %s was moved from %s to %s, so its tokens may be outdated; "+
			"restart the container or mount the new directory, since restarting only this process brings the old tokens back",
			point, m.source, source)
	} else {
		m = seenMount{source: source, dir: dir}
	}
	seen[stat.Mnt_id] = m
	return m.err
}

// findMount returns the source and the mount point of a mount in table, or empty strings. The format is in
// proc_pid_mountinfo(5).
func findMount(table string, id uint64) (source, point string) {
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace
	prefix := strconv.FormatUint(id, 10) + " "

	for line := range strings.Lines(table) {
		if !strings.HasPrefix(line, prefix) {
			continue
		}
		fields := strings.Split(strings.TrimSuffix(line, "\n"), " ")

		// A Btrfs subvolume counts as a file system, because a rollback renames the one that is in use.
		_, subvolume, _ := strings.Cut(fields[len(fields)-1], ",subvol=")
		source = strings.TrimPrefix(fields[3], strings.TrimSuffix(subvolume, "/"))
		return cmp.Or(unescape(source), "/"), unescape(fields[4])
	}
	return "", ""
}
