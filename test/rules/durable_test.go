package rules

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// unsynced matches the calls that create, replace or rename a file without syncing it.
var unsynced = regexp.MustCompile(`\b(os|ioutil|unix|syscall)\.(Rename\w*|WriteFile|Create)\(`)

// unsyncedPlaces lists the files of the programs that may have one such call, and says why.
var unsyncedPlaces = map[string]string{
	"internal/files/durable/durable.go":      "it syncs the directories",
	"node/internal/disk/raftlog/walfiler.go": "if a power failure undoes the removal of a segment, the next start repeats it",
}

// The programs write every file that must last with package durable.
func TestFilesAreDurable(t *testing.T) {
	t.Parallel()
	for _, example := range []string{"os.Rename(a, b)", "os.WriteFile(a, b, 0)", "os.Create(a)", "unix.Renameat2("} {
		if !unsynced.MatchString(example) {
			t.Errorf("%s does not find %s", unsynced, example)
		}
	}
	calls := make(map[string]int)
	eachFile(t, func(file string, text []byte) {
		isCode := path.Ext(file) == ".go" && !strings.HasSuffix(file, "_test.go")
		isTool := strings.HasPrefix(file, "test/") || strings.HasPrefix(file, "bench/")
		if !isCode || isTool {
			return
		}
		for _, call := range unsynced.FindAll(text, -1) {
			calls[file]++
			if unsyncedPlaces[file] == "" || calls[file] > 1 {
				t.Errorf("%s has %s…), which a power failure can undo: use package internal/files/durable", file, call)
			}
		}
	})
	for file := range unsyncedPlaces {
		if calls[file] == 0 {
			t.Errorf("%s has no such call any more: remove it from unsyncedPlaces", file)
		}
	}
}
