package access

import (
	"fmt"
	"os"
)

// A mount is an entry in the system's mount table.
type mount struct {
	point  string // where it appears to us
	source string // its current path in the file system that it comes from
}

// A mountedDir remembers which mount holds the tokens file.
//
// A mount follows its directory when the host renames it. If the host puts another directory in its place,
// we go on reading the old tokens, and only the mount table tells us so.
type mountedDir struct {
	mount
	info os.FileInfo
	err  error // from the last check that could read the mount table
}

// check returns an error if path leads to the same mounted directory as before, but the host has renamed
// that directory or one of its parents.
func (d *mountedDir) check(path string) error {
	if d.source == "/" {
		return nil // a whole file system has no name to change, so most hosts read the table only once
	}

	resolved, err := realPath(path)
	if err != nil {
		return d.err
	}
	now := findMount(resolved)
	info, err := os.Stat(now.point)
	if err != nil {
		return d.err
	}

	if now.point == d.point && os.SameFile(info, d.info) && now.source != d.source {
		d.err = fmt.Errorf("the directory mounted at %s was moved from %s to %s, so %s may be outdated and grants nothing; "+
			"move it back, or restart to mount its replacement", d.point, d.source, now.source, path)
	} else {
		*d = mountedDir{mount: now, info: info}
	}
	return d.err
}
