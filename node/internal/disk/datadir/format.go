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

// checkFormat returns an error with instructions if the data directory is in an unsupported format.
// It does not modify the directory, so the build that created it can still use it.
func checkFormat(dir string) error {
	// After an interrupted restore, the only identity file may be in the successor subdirectory.
	for _, file := range []string{identityFile, filepath.Join(successorDir, identityFile)} {
		switch format := readFormat(dir, file); {
		case format > identityFormat:
			return fmt.Errorf("data directory %s is in format %d, but this version reads format %d; install the newer version",
				dir, format, identityFormat)
		case format > 0 && format < identityFormat:
			return fmt.Errorf("data directory %s was written by a development build and has been left unchanged; to keep its data, "+
				`start the cluster with that build and run its "dengine-node backup --format json --out FILE", `+
				`then move all data directories aside and run "dengine-node restore FILE" with this version`, dir)
		}
	}
	return nil
}

// readFormat returns the format version from an identity file, or zero if the file is missing or
// damaged. Reporting the damage is left to Identify.
func readFormat(dir, file string) int {
	path := filepath.Join(dir, file)
	var id Identity
	if ReadJSON(dir, path, &id) != nil { // format 1 had no checksum
		raw, _ := os.ReadFile(path)
		_ = json.Unmarshal(raw, &id)
	}
	return id.Format
}
