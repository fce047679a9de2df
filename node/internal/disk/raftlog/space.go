package raftlog

import (
	"cmp"

	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// ReleaseSpace returns the pages of deleted entries to the file system, which bbolt never does. It
// blocks writes, but not reads, while it scans the log.
//
// It only deallocates pages that bbolt's next transaction would be free to overwrite: those that
// neither the last commit, which is on disk, nor any open transaction refers to. It is therefore as
// safe in a power failure as an append.
//
// Unless the scan finds damage, the log is still usable after a failure, so the Runner is not told.
func (l *Log) ReleaseSpace() (err error) {
	runErr := l.run(Write{Op: "release log space", Background: true, Lock: &l.boltMu}, func() error {
		err = l.punchUnusedPages()
		return nil
	})
	return cmp.Or(runErr, err)
}

func (l *Log) punchUnusedPages() error {
	if l.writeErr != nil { // if it is closed, someone else may be writing to the file by now
		return l.writeErr
	}

	pages, err := checkBolt(l.Path, false, "conf", "logs")
	if err != nil {
		return err
	}

	l.readMu.Lock()
	l.readMu.Unlock() //nolint:staticcheck,gocritic // only waits for reads that began before the last commit
	return pages.punchHoles(l.Path)
}

// Shrink frees the unused space in a member's log if it exceeds the disk's free space. The log must
// not be open.
func Shrink(dir *datadir.Dir) error {
	path := dir.File(fileName)
	if err := prepareBolt(path, true); err != nil {
		return openError(path, err)
	}
	return nil
}
