package raftlog

import (
	"cmp"

	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// ReleaseSpace returns the space of deleted entries to the file system: first in the segments, and then
// in raft-boltdb, which never does so itself. It blocks transactions, but not reads, while it scans that.
//
// It only deallocates pages that bbolt's next transaction would be free to overwrite: those that
// neither the last commit, which is on disk, nor any open transaction refers to. It is therefore as
// safe in a power failure as an append.
//
// Unless the scan finds damage, the log is still usable after a failure, so the Runner is not told.
func (l *Log) ReleaseSpace() (err error) {
	segmentsErr := l.ReleaseSegments()
	runErr := l.run(Write{Op: "release log space", Background: true, Lock: &l.boltMu}, func() error {
		err = l.punchUnusedPages()
		return nil
	})
	return cmp.Or(runErr, err, segmentsErr)
}

// ReleaseSegments removes the segments that the log does not need, and deallocates such parts of the
// others. It takes no space to do so, and also works on a log that is otherwise read-only.
func (l *Log) ReleaseSegments() error { return l.segments.release() }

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
