package datadir

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// identityFormat is the format of the whole directory. Development builds wrote formats 1 to 4.
const identityFormat = 5

// checkFormat returns an error that explains the fix if a data directory has another format. It
// only reads, so the build that wrote the directory can still use it.
func checkFormat(dir string) error {
	// After an interrupted restore, only the successor has an identity.
	for _, file := range []string{identityFile, filepath.Join(successorDir, identityFile)} {
		switch format := formatOf(dir, file); {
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
