package storage

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/dengine/dengine/internal/files/durable"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// The snapshot directory can also hold a user's files, and snapshots that an operator has moved back
// from an earlier data directory, which may be the only copy. We delete only what we created. Member
// IDs are unique to a data directory, so a snapshot's member list tells us where it came from.

// asideInfix marks a snapshot that has been renamed so that the node ignores it.
const asideInfix = ".set-aside-"

const moveOutAdvice = "move it out of the data directory, or use the whole directory that it came from"

// removeLeftovers removes the temporary files of a node that was killed.
func (s *Snapshots) removeLeftovers() error {
	if link := filepath.Join(s.path, previousState); isStateFile(link) {
		if err := os.Remove(link); err != nil {
			return fmt.Errorf("remove an old snapshot: %w", err)
		}
	}
	return s.removePartial("*")
}

// isStateFile reports whether path is a snapshot's state file, which may have been truncated.
func isStateFile(path string) bool {
	if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()

	start, err := io.ReadAll(io.LimitReader(f, int64(len(headerPrefix))))
	return err == nil && strings.HasPrefix(headerPrefix, string(start))
}

// removePartial removes the incomplete snapshots whose IDs match pattern.
func (s *Snapshots) removePartial(pattern string) error {
	names, _ := fs.Glob(os.DirFS(s.path), pattern+partialSuffix) // callers only pass valid patterns
	for _, name := range names {
		if parseSnapshotID(strings.TrimSuffix(name, partialSuffix)) == nil || !s.isDir(name) {
			continue
		}

		// Truncate first. A failed sink still has the state file open, so unlinking it would not
		// free the space.
		_ = os.Truncate(filepath.Join(s.path, name, snapshotState), 0) // the file may not exist
		if err := s.remove(name); err != nil {
			return fmt.Errorf("remove an incomplete snapshot: %w", err)
		}
	}
	return nil
}

// remove deletes a snapshot's files, and its directory unless that contains something else.
func (s *Snapshots) remove(name string) error {
	dir := filepath.Join(s.path, name)
	for _, path := range []string{filepath.Join(dir, snapshotState), filepath.Join(dir, snapshotMeta), dir} {
		err := os.Remove(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTEMPTY) {
			return err
		}
	}
	return nil
}

// removeAllExcept leaves newest as the only complete snapshot. It deletes our own and sets the others
// aside. previous, if not empty, is known to be ours, even if it is damaged.
//
// raft's own cleanup orders snapshots by their metadata, so it could keep a damaged one and delete
// the new one.
func (s *Snapshots) removeAllExcept(newest, previous string) error {
	ids, err := s.ids()
	for _, id := range ids {
		if id == newest {
			continue
		}

		ours := id == previous || s.members(id)[s.self] || !s.hasFiles(id)
		if ours && s.isDir(id) {
			err = errors.Join(err, s.remove(id))
		} else {
			err = errors.Join(err, s.setAside(id))
		}
	}
	return err
}

// setAside renames a snapshot within the snapshot directory, which may be a mount point.
func (s *Snapshots) setAside(id string) error {
	path := filepath.Join(s.path, id)
	aside := path + asideInfix + datadir.RandomID()[:8]
	if err := durable.Rename(path, aside); err != nil {
		return err
	}
	s.log.Warn("ignoring a snapshot that this node did not write; move it out of the data directory", "snapshot", aside)
	return nil
}

// RemoveInterruptedRestore clears the snapshots from a directory that has never participated in Raft.
// Any of its own can only have been left by an interrupted restore. Call it before Open.
func RemoveInterruptedRestore(d *datadir.Dir, log hclog.Logger) error {
	if d.Identity().Joined {
		return nil
	}

	s := snapshotsIn(d, log)
	if _, err := os.Stat(s.path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return s.removeAllExcept("", "")
}

// checkLatestBelongs returns an error if the latest snapshot comes from another cluster. A node that
// started from it would delete its own snapshot and log. logged holds the members listed in the log.
//
// A snapshot from the leader may predate this member. But members change one at a time, so it then
// shares one with the entries that follow it.
func (s *Snapshots) checkLatestBelongs(logged memberSet) error {
	ids, err := s.ids()
	if err != nil || len(ids) == 0 {
		return err
	}

	known := maps.Clone(logged)
	for _, id := range ids[1:] {
		if older := s.members(id); older[s.self] {
			maps.Copy(known, older)
		}
	}

	latest := s.members(ids[0])
	if !known[s.self] || len(latest) == 0 {
		return nil // nothing to compare
	}
	for member := range latest {
		if known[member] {
			return nil
		}
	}
	return fmt.Errorf("%s is a snapshot of another cluster, and starting from it would discard this node's data; %s",
		filepath.Join(s.path, ids[0]), moveOutAdvice)
}

// A memberSet is a set of member IDs.
type memberSet map[raft.ServerID]bool

func (m memberSet) add(c raft.Configuration) {
	for _, server := range c.Servers {
		m[server.ID] = true
	}
}

// members returns the members that a snapshot lists, from whichever of its files is readable.
func (s *Snapshots) members(id string) memberSet {
	members := make(memberSet)
	for _, name := range []string{snapshotMeta, snapshotState} {
		members.add(peekMeta(filepath.Join(s.path, id, name)).Configuration)
	}
	return members
}

// peekMeta returns the metadata at the start of either of a snapshot's files, without verifying it.
// It returns the zero value if the file is missing or damaged.
func peekMeta(path string) (meta raft.SnapshotMeta) {
	f, err := os.Open(path)
	if err != nil {
		return meta
	}
	defer f.Close()

	line, _ := bufio.NewReader(io.LimitReader(f, 1<<20)).ReadBytes('\n')
	_ = json.Unmarshal(bytes.TrimPrefix(line, []byte(headerPrefix)), &meta)
	return meta
}

// hasFiles reports whether the named directory contains either of a snapshot's files.
func (s *Snapshots) hasFiles(name string) bool {
	_, metaErr := os.Lstat(filepath.Join(s.path, name, snapshotMeta))
	_, stateErr := os.Lstat(filepath.Join(s.path, name, snapshotState))
	return metaErr == nil || stateErr == nil
}

// isDir reports whether the named entry is a directory, rather than a link to one.
func (s *Snapshots) isDir(name string) bool {
	info, err := os.Lstat(filepath.Join(s.path, name))
	return err == nil && info.IsDir()
}
