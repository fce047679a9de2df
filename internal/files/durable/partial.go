package durable

import (
	"crypto/rand"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// A partial file is named partialPrefix, a random part, a dot and its target's name. The prefix marks
// it as ours and hides it from shell patterns. The ending makes a .gitignore rule such as *.key cover
// it too.
const partialPrefix = ".dengine-partial-"

// maxTargetBytes is how much of the target's name fits in a partial file's name, with a margin for
// file systems that allow fewer than 255 bytes.
const maxTargetBytes = 96

// CreatePartial creates a new file next to path, under a name that no other call uses. The caller
// must rename or remove it.
//
// It first removes path's other partial files, so that crashes cannot fill the disk. Not every file
// system has working locks, so we can't tell whether such a file is still being written. If it is,
// its writer will find it missing and fail.
func CreatePartial(path string, perm fs.FileMode) (*os.File, error) {
	RemovePartials(path)

	dir, target := filepath.Split(path)
	return os.OpenFile(dir+partialPrefix+rand.Text()+"."+shorten(target), os.O_CREATE|os.O_EXCL|os.O_WRONLY, perm)
}

// RemovePartials removes the files that CreatePartial has created for path. It ignores errors, since
// such a file is never in the way.
func RemovePartials(path string) {
	dir, target := filepath.Split(path)
	entries, _ := os.ReadDir(parent(path))
	for _, e := range entries {
		if IsPartial(e.Name(), target) {
			// Never open the file: rclone would replace an upload in progress with an empty one.
			_ = os.Remove(dir + e.Name())
		}
	}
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
