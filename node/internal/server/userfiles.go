package server

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

// leftoverPattern matches what an earlier node or the file system may have left in a snapshot
// directory. A snapshot is named after its term, its index and the time in milliseconds.
var leftoverPattern = regexp.MustCompile(`^(\d+-\d+-\d{13}(\.tmp)?|previous\.tmp|lost\+found)$`)

// checkUserFiles returns an error if a new node would delete the user's files from dataDir. A new
// node empties its snapshot directory; see storage.RemoveInterruptedRestore.
func checkUserFiles(dataDir string) error {
	if _, err := os.Stat(filepath.Join(dataDir, "node.json")); err == nil {
		return nil
	}

	snapshots := filepath.Join(dataDir, "snapshots")
	entries, _ := os.ReadDir(snapshots) // if we can't list the files, we can't delete them either
	for _, e := range entries {
		if !leftoverPattern.MatchString(e.Name()) {
			return fmt.Errorf("a new node would delete %s, which is not a dengine snapshot; move it or use another --data-dir",
				filepath.Join(snapshots, e.Name()))
		}
	}
	return nil
}
