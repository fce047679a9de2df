package datadir

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// identityFormat is the format of the whole directory. Builds before the first release wrote the
// formats 1 to 3.
const identityFormat = 4

// checkFormat returns an error that names the way out if a data directory has another format. It
// only reads, so the build that wrote the directory can still use it.
func checkFormat(dir string) error {
	// After an interrupted restore, only the successor has an identity.
	for _, file := range []string{identityFile, filepath.Join(successorDir, identityFile)} {
		switch format := formatOf(dir, file); {
		case format > identityFormat:
			return fmt.Errorf("data directory %s has format %d, and this version reads format %d: install the newer version",
				dir, format, identityFormat)
		case format > 0 && format < identityFormat:
			return fmt.Errorf("data directory %s was written by an earlier build, and is left unchanged: start the cluster with that build, "+
				`run its "dengine-node backup", and run "dengine-node restore" of this build with an empty data directory`, dir)
		}
	}
	return nil
}

// formatOf returns the format that an identity file names, or 0 if the file is missing or damaged.
// Identify reports damage.
func formatOf(dir, file string) int {
	path := filepath.Join(dir, file)
	var id Identity
	if ReadJSON(dir, path, &id) != nil { // format 1 had no checksum
		plain, _ := os.ReadFile(path)
		_ = json.Unmarshal(plain, &id)
	}
	return id.Format
}
