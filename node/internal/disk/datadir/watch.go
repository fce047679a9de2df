package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// Writes to an open file succeed even if the file was deleted. So if the data directory is removed,
// moved or unmounted, the node would continue to acknowledge writes that are lost when its process
// exits. Therefore the node checks every second that its files are where the next start will look for
// them.
//
// Writes that it acknowledges before the check are safe as long as a majority of the members keep
// their directories. If the directories of a majority disappear within the same second, the writes
// of that second can be lost.

// watchInterval is the time between two checks. A missing file must still be missing after
// recheckDelay: the log lists a new segment before it creates the file, and a removed segment until
// it has deleted the file.
const (
	watchInterval = time.Second
	recheckDelay  = 100 * time.Millisecond
)

// File is a file that must exist in a data directory.
type File struct {
	Name     string
	InPlace  bool // the node writes to the open file, so another file under the same name is a loss too
	MayBeNew bool // the file may not exist yet when it is listed for the first time
}

// Watch detects the loss of files in a data directory.
type Watch struct {
	path string                 // absolute, because a program that embeds the node may change its working directory
	seen map[string]os.FileInfo // as of the last check; nil for a file that did not exist yet
}

// Watch returns a Watch of the directory, which expects the lock file that this process has open.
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

// Run blocks until a file is missing, and returns an error that names it. It returns nil when ctx is
// done. files returns the files that must exist now, except for the lock and the identity, which Run
// adds.
func (w *Watch) Run(ctx context.Context, files func() []File) error {
	for pause := watchInterval; clock.Sleep(ctx, pause); {
		checked := make(chan error, 1)
		go func() { checked <- w.check(files()) }() // may outlive ctx if the disk is stalled
		var err error
		select {
		case <-ctx.Done():
			return nil
		case err = <-checked:
		}
		switch {
		case err == nil:
			pause = watchInterval
		case pause == watchInterval:
			pause = recheckDelay
		default:
			return fmt.Errorf("files are missing from data directory %s (%w); stopping to avoid losing acknowledged writes. "+
				"Put back whatever was removed, moved or unmounted, then restart the node. "+
				"If the files are lost, keep what is left. %s", w.path, err, AdviceAfterLoss)
		}
	}
	return nil
}

// check returns an error if a file is missing or was replaced. Other errors, such as a lack of
// memory or permissions, do not mean that a file is lost, and are ignored.
func (w *Watch) check(files []File) error {
	own := []File{{Name: lockFile, InPlace: true}, {Name: identityFile}}
	seen := map[string]os.FileInfo{}
	for _, f := range append(own, files...) {
		path := filepath.Join(w.path, f.Name)
		before, wasListed := w.seen[f.Name]
		info, err := os.Stat(path)
		switch {
		case isLoss(err) && (wasListed || !f.MayBeNew):
			return err
		case err != nil:
			info = before
		case f.InPlace && before != nil && !os.SameFile(before, info):
			return fmt.Errorf("%s was replaced by another file", path)
		}
		seen[f.Name] = info
	}
	w.seen = seen
	return nil
}

func isLoss(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) ||
		errors.Is(err, syscall.ESTALE) || errors.Is(err, syscall.EIO)
}
