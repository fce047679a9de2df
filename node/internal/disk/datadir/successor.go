package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/files/durable"
)

// A restore and a recovery turn a data directory into that of a new member, the successor, in a
// cluster of its own. They first create the successor's files in a subdirectory. Once these are
// complete, the subdirectory gets its final name. From then on, Lock moves the files into place,
// and the old files into another subdirectory. So after a crash, the directory is either the old
// member's or the new one's. This also works if the data directory is a mount point.

// The subdirectories. partialSuffix marks a successor that is not complete, and keptPrefix is
// followed by the first digits of the new cluster's id.
const (
	successorDir  = "successor"
	partialSuffix = ".tmp"
	keptPrefix    = "before-"
)

// BecomeNewCluster turns the directory into the only member of a new cluster, which succeeds the
// clusters in after. It returns the new cluster's id. fill writes the log and the state of the new
// member into next. If fill fails, the old member stays as it is.
func (d *Dir) BecomeNewCluster(
	name, store string, after []Predecessor, fill func(next *Dir) error,
) (cluster string, err error) {
	path := d.File(successorDir + partialSuffix)
	if err := os.RemoveAll(path); err != nil {
		return "", err
	}
	next, err := Open(path, name, store)
	if err != nil {
		return "", err
	}
	err = fill(next)
	if err == nil {
		err = next.Change(SuccessorOf(after))
	}
	if err := errors.Join(err, next.Close()); err != nil {
		_ = os.RemoveAll(path) // frees the space on a full disk
		return "", err
	}
	if err := durable.Rename(path, d.File(successorDir)); err != nil {
		return "", err
	}
	return next.Identity().Cluster, d.installSuccessor()
}

// EndedAt returns a lineage in which the latest cluster has ended with a log entry.
func EndedAt(lineage []Predecessor, index, term uint64) []Predecessor {
	lineage = slices.Clone(lineage)
	if len(lineage) > 0 {
		lineage[0].Index = index
		lineage[0].Term = term
	}
	return lineage
}

// SuccessorOf returns the change of an identity that bootstraps a cluster with the data of the
// clusters in after.
func SuccessorOf(after []Predecessor) func(*Identity) {
	generation := uint64(time.Now().UnixMicro())
	if len(after) > 0 { // a cluster succeeds its own predecessors even if the clock is wrong
		generation = max(generation, after[0].Generation+1)
	}
	return func(i *Identity) {
		i.Cluster = RandomID()
		i.Key = NewKey()
		i.Generation = generation
		i.Predecessors = after
		i.Joined = true
	}
}

// installSuccessor moves a successor's files into place, and the old files aside. After an
// interruption, it continues with the files that are still in the successor's subdirectory. The
// identity is moved last.
func (d *Dir) installSuccessor() error {
	from := d.File(successorDir)
	entries, err := os.ReadDir(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	// The process that has renamed or moved something last may have been killed before its sync.
	if err := durable.SyncDir(d.Path); err != nil {
		return err
	}
	var next Identity
	err = ReadJSON(d.Path, filepath.Join(from, identityFile), &next)
	if errors.Is(err, fs.ErrNotExist) { // the identity has been moved, so nothing else is left to do
		return os.RemoveAll(from)
	}
	if err != nil {
		return err
	}
	aside := d.File(keptPrefix + next.Cluster[:min(8, len(next.Cluster))])
	for _, e := range entries {
		if e.Name() != lockFile && e.Name() != identityFile {
			if err := d.moveOne(e.Name(), aside); err != nil {
				return err
			}
		}
	}
	if err := d.moveOne(identityFile, aside); err != nil {
		return err
	}
	return os.RemoveAll(from)
}

// moveOne moves one file or directory of the successor into place, after the old one with the same
// name was moved aside.
func (d *Dir) moveOne(name, aside string) error {
	if _, err := os.Lstat(d.File(name)); err == nil {
		if err := durable.MkdirAll(aside, 0o700); err != nil {
			return err
		}
		if err := durable.Rename(d.File(name), filepath.Join(aside, name)); err != nil {
			return fmt.Errorf("move the old %s aside: %w", name, err)
		}
	}
	return durable.Rename(filepath.Join(d.File(successorDir), name), d.File(name))
}
