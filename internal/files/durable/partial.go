package durable

import (
	"crypto/rand"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// A partial file is named partialPrefix, a random part, a dot and its target's name. The prefix marks
// it as ours and hides it from shell patterns. The ending makes a .gitignore rule such as *.key cover
// it too.
const partialPrefix = ".dengine-partial-"

// maxTargetBytes is how much of the target's name fits in a partial file's name, with a margin for
// file systems that allow fewer than 255 bytes.
const maxTargetBytes = 96

// abandonedAfter is how long a partial file must have been left untouched before any writer in its
// directory may remove it.
const abandonedAfter = time.Hour

// CreatePartial creates a new file next to path, under a name that no other call uses. The caller
// must rename or remove it.
func CreatePartial(path string, perm fs.FileMode) (*os.File, error) {
	dir, target := filepath.Split(path)
	return os.OpenFile(dir+partialPrefix+rand.Text()+"."+shorten(target), os.O_CREATE|os.O_EXCL|os.O_WRONLY, perm)
}

// RemovePartials removes the files that CreatePartial has created for path. It ignores errors, since
// such a file is never in the way.
func RemovePartials(path string) {
	if latest := prunePartials(path); latest != "" {
		_ = os.Remove(latest)
	}
}

// prunePartials keeps crashes from filling the disk. It removes the abandoned partial files in path's
// directory, and all of path's own except the most recently written, whose path it returns, if any.
//
// Not every file system has working locks, so we can't tell whether a file is still being written.
// Sparing the latest keeps a series of overlapping writers from all failing. The files are never
// opened, because rclone would replace an upload in progress with an empty one.
func prunePartials(path string) (latest string) {
	dir, target := filepath.Split(path)
	entries, _ := os.ReadDir(parent(path))

	var own []fs.FileInfo
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), partialPrefix) {
			continue
		}
		switch info, err := e.Info(); {
		case err != nil:
		case time.Since(info.ModTime()) > abandonedAfter:
			_ = os.Remove(dir + e.Name())
		case IsPartial(e.Name(), target):
			own = append(own, info)
		}
	}
	if len(own) == 0 {
		return ""
	}

	slices.SortFunc(own, func(a, b fs.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, info := range own[1:] {
		_ = os.Remove(dir + info.Name())
	}
	return dir + own[0].Name()
}

// IsPartial reports whether name is that of a partial file for the file named target.
func IsPartial(name, target string) bool {
	rest, ok := strings.CutPrefix(name, partialPrefix)
	random, ending, _ := strings.Cut(rest, ".")
	return ok && ending == shorten(target) && !strings.Contains(random, "/")
}

// shorten returns target, or a checksum and its ending if it is too long.
func shorten(target string) string {
	if len(target) <= maxTargetBytes {
		return target
	}
	ending := strings.ToValidUTF8(target[len(target)-maxTargetBytes/2:], "")
	return fmt.Sprintf("%08x%s", crc32.ChecksumIEEE([]byte(target)), ending)
}
