package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// Writes to an open file still succeed after it has been deleted. If the data directory were
// removed, moved or unmounted, the node would keep acknowledging writes and then lose them on exit.
// To catch this, it checks once a second that its files are still where a restart would look for
// them.
//
// Writes acknowledged before the next check are safe as long as a majority of the members still
// have their directories. If a majority lose them within the same second, that second's writes can
// be lost.

// Files are checked every watchInterval. A missing file is only reported if it is still missing
// after recheckDelay, because a snapshot can be replaced between listing the files and checking
// them.
const (
	watchInterval = time.Second
	recheckDelay  = 100 * time.Millisecond
)

// File describes a file that is expected to exist in a data directory.
type File struct {
	Name     string
	InPlace  bool // kept open for writing, so replacing the file also loses data
	MayBeNew bool // may not exist yet the first time it is listed
}

// A Watch detects files disappearing from a data directory.
type Watch struct {
	path string                 // absolute, in case an embedding application changes its working directory
	seen map[string]os.FileInfo // results of the last check; nil if the file did not exist yet
}

// Watch returns a Watch for the directory. It expects the lock file to remain the one that this
// process has open.
func (d *Dir) Watch() (*Watch, error) {
	path, err := filepath.Abs(d.Path)
	if err != nil {
		return nil, err
	}
	lock, err := d.lock.Stat()
	if err != nil {
		return nil, err
	}
	return &Watch{path: path, seen: map[string]os.FileInfo{lockFile: lock}}, nil
}

// Run blocks until a file goes missing and returns an error identifying it, or returns nil once ctx
// is done. It calls files before each check to find out which files should exist. The lock and
// identity files are always checked as well.
func (w *Watch) Run(ctx context.Context, files func() []File) error {
	for delay := watchInterval; clock.Sleep(ctx, delay); {
		result := make(chan error, 1)
		go func() { result <- w.check(files) }() // may outlive ctx if the disk is stalled
		var err error
		select {
		case <-ctx.Done():
			return nil
		case err = <-result:
		}

		switch {
		case err == nil:
			delay = watchInterval
		case delay == watchInterval:
			delay = recheckDelay
		default:
			return fmt.Errorf("files are missing from data directory %s (%w); stopping to avoid losing acknowledged writes. "+
				"If a disk was just mounted there, restart the node. Otherwise, first put back whatever was removed, moved or unmounted. "+
				"If the files are lost, keep what is left. %s", w.path, err, DataLossAdvice)
		}
	}
	return nil
}

// check returns an error if a file is missing or has been replaced. It ignores errors that do not
// imply data loss, such as permission errors or running out of memory.
func (w *Watch) check(list func() []File) error {
	required := []File{{Name: lockFile, InPlace: true}, {Name: identityFile}}
	seen := map[string]os.FileInfo{}
	files := func() []File { return slices.Concat(required, list()) }
	for _, f := range files() {
		path := filepath.Join(w.path, f.Name)
		prev, listed := w.seen[f.Name]
		info, err := os.Stat(path)
		switch {
		case isFileGone(err) && (listed || !f.MayBeNew):
			// A busy log removes segments all the time, so this one may no longer be needed.
			if slices.ContainsFunc(files(), func(now File) bool { return now.Name == f.Name }) {
				return err
			}
		case err != nil:
			info = prev
		case f.InPlace && prev != nil && !os.SameFile(prev, info):
			return fmt.Errorf("%s was replaced by another file", path)
		}
		seen[f.Name] = info
	}

	w.seen = seen
	return nil
}

func isFileGone(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) ||
		errors.Is(err, syscall.ESTALE) || errors.Is(err, syscall.EIO)
}
