package datadir

import (
	"fmt"
	"path/filepath"

	"github.com/dengine/dengine/internal/files/durable"
)

// Format versions of the entire directory. It has identityFormat until its log first gets a journal,
// and journalFormat from then on. In format 6, the journal has no segments.
const (
	identityFormat = 5
	journalFormat  = 7
)

// logStore identifies raft-boltdb in the identity file.
const logStore = "bolt"

// Journaled reports whether the log's journal may hold entries.
func (i Identity) Journaled() bool { return i.Format > identityFormat }

// MarkJournaled records that the log's journal may hold entries, including in segments, and waits for
// the result and the directory's other entries to reach the disk.
func (d *Dir) MarkJournaled() error {
	if d.Identity().Format == journalFormat {
		return durable.SyncDir(d.Path) // the run that set the format may have been killed before this
	}
	return d.Update(func(i *Identity) { i.Format = journalFormat })
}

// checkFormat returns an error with instructions if the data directory has an unknown format or log
// store. It does not modify the directory, so the version that created it can still use it.
func checkFormat(dir string) error {
	// After an interrupted restore, the only identity file may be in the successor subdirectory.
	for _, file := range []string{identityFile, filepath.Join(successorDir, identityFile)} {
		id := peekIdentity(dir, file)
		if id.Format == 0 { // missing or damaged
			continue
		}

		if id.Format < identityFormat || id.Format > journalFormat || id.LogStore != logStore {
			return fmt.Errorf("data directory %s has format %d and log store %q, but this version needs format %d to %d and %q, "+
				`so it was left unchanged; run the version that wrote it, or move the data with that version's `+
				`"dengine-node backup --format json" and this version's "dengine-node restore"; see docs/reference/compatibility.md`,
				dir, id.Format, id.LogStore, identityFormat, journalFormat, logStore)
		}
	}
	return nil
}

// peekIdentity returns the contents of an identity file, or the zero Identity if the file is missing
// or damaged. Reporting the damage is left to Identify.
func peekIdentity(dir, file string) Identity {
	var id Identity
	if ReadJSON(dir, filepath.Join(dir, file), &id) != nil {
		return Identity{}
	}
	return id
}
