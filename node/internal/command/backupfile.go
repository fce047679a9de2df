package command

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/files/durable"
	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/backup"
)

// maxSideFiles limits the names that saveBackupFile tries for one cluster. It needs another each time
// that the cluster goes back to an older copy of its data.
const maxSideFiles = 100

// A backupCopier writes a backup that it receives from a node.
type backupCopier struct {
	asJSON bool
	pause  func(time.Duration) // see disk.Paced
}

// copy copies the backup in src to dst. It paces writes to a file, which may share its disk with a log.
func (c backupCopier) copy(dst io.Writer, src io.Reader) (backup.Info, error) {
	if stat := statWriter(dst); stat == nil || !stat.Mode().IsRegular() {
		return recovery.CopyBackup(dst, src, c.asJSON)
	}

	// Collect each chunk first, or the node's pauses would count as writing and lengthen ours.
	f := dst.(*os.File)
	w := bufio.NewWriterSize(disk.Paced(f, func() error { return disk.WriteOut(f) }, c.pause), disk.ChunkBytes)
	info, err := recovery.CopyBackup(w, src, c.asJSON)
	if err != nil {
		return info, err
	}
	return info, w.Flush()
}

// saveBackupFile writes the backup in src to path, unless that could destroy data that it lacks. A node
// that has lost its disk may be the new backup's source, but so may a cluster that is now in use, so it
// is then saved beside path, and the error says so.
func saveBackupFile(path string, src io.Reader, copier backupCopier) (backup.Info, error) {
	info, src, err := peekBackup(src)
	if err != nil {
		return info, err
	}
	if info.Cluster == "" {
		return recovery.CopyBackup(io.Discard, src, false) // returns what is wrong with it
	}

	conflict := checkReplaceable(path, info)
	if conflict == nil {
		return info, replaceBackup(path, src, info, copier)
	}

	side := sidePath(path, info)
	if err := replaceBackup(side, src, info, copier); err != nil {
		return info, fmt.Errorf("%w, and it could not be saved beside that file: %w", conflict, err)
	}
	return info, fmt.Errorf("%w; kept that file, and saved the new backup as %s. "+
		"Check that the nodes' data disks are mounted, and that this is the right cluster. If so, move the old file aside", conflict, side)
}

// peekBackup returns the header of the backup in src, and a reader for the whole backup.
func peekBackup(src io.Reader) (backup.Info, io.Reader, error) {
	var start bytes.Buffer
	info, err := backup.ReadInfo(io.TeeReader(src, &start))
	return info, io.MultiReader(&start, src), err
}

// sidePath returns the name for a backup that must not replace the one at path.
func sidePath(path string, info backup.Info) string {
	first := path + "." + url.PathEscape(info.Cluster)
	side := first
	for n := 2; n <= maxSideFiles && checkReplaceable(side, info) != nil; n++ {
		side = fmt.Sprint(first, ".", n)
	}
	return side
}

// replaceBackup writes the backup in src to path.
func replaceBackup(path string, src io.Reader, info backup.Info, copier backupCopier) error {
	return durable.Write(path, 0o600, func(f *os.File) error {
		if _, err := copier.copy(f, src); err != nil {
			return err
		}
		return checkReplaceable(path, info) // another host may have written it in the meantime
	})
}

// checkReplaceable returns an error unless the file at path is missing, empty, or a backup that next
// follows.
func checkReplaceable(path string, next backup.Info) error {
	if info, err := os.Stat(path); err == nil && info.Size() == 0 {
		return nil
	}

	old, err := readBackupInfo(path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("cannot tell what the new backup would replace (%w)", err)
	case old.Cluster == "":
		return fmt.Errorf("%s does not start with a backup's header, so it may hold data that is missing from the new backup of cluster %q with %s",
			path, next.Cluster, formatKeyCount(next.Keys))
	case next.Follows(old):
		return nil
	}
	return fmt.Errorf("%s holds cluster %q at index %d with %s, and may have writes that are missing from the new backup of cluster %q at index %d with %s",
		path, old.Cluster, old.Index, formatKeyCount(old.Keys), next.Cluster, next.Index, formatKeyCount(next.Keys))
}

func readBackupInfo(path string) (backup.Info, error) {
	f, err := os.Open(path)
	if err != nil {
		return backup.Info{}, err
	}
	defer f.Close()
	return backup.ReadInfo(f)
}

// restrictToOwner takes away other users' access if w is a regular file, such as one that the shell has
// created for stdout.
func restrictToOwner(w io.Writer) error {
	info := statWriter(w)
	if info == nil || !info.Mode().IsRegular() || info.Mode().Perm()&^0o600 == 0 {
		return nil
	}

	// If even the owner cannot change the mode, the file system has none, and --out would do no better.
	err := w.(*os.File).Chmod(info.Mode().Perm() & 0o600)
	isOurs := int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid()
	if err == nil || isOurs || info.Mode().Perm()&0o044 == 0 {
		return nil
	}
	return fmt.Errorf(`other users could read the output file, and it belongs to another user (%w); use --out FILE, or create it after "umask 077"`, err)
}
