package datadir

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// identityFormat is the format version of the entire directory. Versions 1 to 4 were used by
// development builds.
const identityFormat = 5

// logStore identifies raft-boltdb in the identity file. Development builds could also write "wal",
// for raft-wal.
const logStore = "bolt"

// restoreAdvice is the last step of moving data out of a directory that this version cannot read.
const restoreAdvice = `then move all data directories aside and restore FILE with this version, using "dengine-node restore" ` +
	`or "dengine-up --restore"; see docs/reference/compatibility.md`

// checkFormat returns an error with instructions if the data directory is in an unsupported format.
// It does not modify the directory, so the build that created it can still use it.
func checkFormat(dir string) error {
	// After an interrupted restore, the only identity file may be in the successor subdirectory.
	for _, file := range []string{identityFile, filepath.Join(successorDir, identityFile)} {
		switch id := peekIdentity(dir, file); {
		case id.Format > identityFormat:
			return fmt.Errorf("data directory %s is in format %d, but this version reads format %d; install the newer version",
				dir, id.Format, identityFormat)
		case id.Format > 0 && id.Format < identityFormat:
			return fmt.Errorf("data directory %s was written by a development build and has been left unchanged; to keep its data, "+
				`start the cluster with that build and run its "dengine-node backup --format json --out FILE", `+
				restoreAdvice, dir)
		case id.LogStore == "wal":
			return fmt.Errorf("data directory %s stores its log in raft-wal, which this version cannot read, and has been left unchanged; "+
				`to keep its data, start the cluster with the build that wrote it and run its "dengine-node backup --out FILE", `+
				restoreAdvice, dir)
		}
	}
	return nil
}

// peekIdentity returns the contents of an identity file, or the zero Identity if the file is missing
// or damaged. Reporting the damage is left to Identify.
func peekIdentity(dir, file string) Identity {
	path := filepath.Join(dir, file)
	var id Identity
	if ReadJSON(dir, path, &id) != nil { // format 1 had no checksum
		raw, _ := os.ReadFile(path)
		_ = json.Unmarshal(raw, &id)
	}
	return id
}
