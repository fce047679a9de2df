package datadir

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// identityFormat is the format version of the entire directory.
const identityFormat = 5

// logStore identifies raft-boltdb in the identity file.
const logStore = "bolt"

// checkFormat returns an error with instructions if the data directory has an unknown format or log
// store. It does not modify the directory, so the version that created it can still use it.
func checkFormat(dir string) error {
	// After an interrupted restore, the only identity file may be in the successor subdirectory.
	for _, file := range []string{identityFile, filepath.Join(successorDir, identityFile)} {
		id := peekIdentity(dir, file)
		if id.Format == 0 { // missing or damaged
			continue
		}

		if id.Format != identityFormat || id.LogStore != logStore {
			return fmt.Errorf("data directory %s has format %d and log store %q, but this version needs format %d and %q, "+
				`so it was left unchanged; run the version that wrote it, or move the data with that version's `+
				`"dengine-node backup --format json" and this version's "dengine-node restore"; see docs/reference/compatibility.md`,
				dir, id.Format, id.LogStore, identityFormat, logStore)
		}
	}
	return nil
}

// peekIdentity returns the contents of an identity file, or the zero Identity if the file is missing
// or damaged. Reporting the damage is left to Identify.
func peekIdentity(dir, file string) Identity {
	path := filepath.Join(dir, file)
	var id Identity
	if ReadJSON(dir, path, &id) != nil { // another format may have no checksum
		raw, _ := os.ReadFile(path)
		_ = json.Unmarshal(raw, &id)
	}
	return id
}
