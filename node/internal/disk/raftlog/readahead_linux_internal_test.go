package raftlog

import (
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// mappingFlags returns the flags of this process's mapping of path; see proc_pid_smaps(5).
func mappingFlags(t *testing.T, path string) []string {
	t.Helper()
	_, rest, _ := strings.Cut(string(readFile(t, "/proc/self/smaps")), path+"\n")
	_, rest, found := strings.Cut(rest, "VmFlags:")
	if !found {
		t.Fatalf("%s is not mapped", path)
	}
	flags, _, _ := strings.Cut(rest, "\n")
	return strings.Fields(flags)
}

// This test fails if a new version of bbolt remaps the file without Log.update noticing.
func TestReadaheadStaysEnabledAsLogGrows(t *testing.T) {
	t.Parallel()
	log := openLog(t, openDir(t))

	for index := uint64(1); index <= 12; index++ {
		if slices.Contains(mappingFlags(t, log.Path), "rr") {
			t.Fatalf("readahead is disabled after %d appends", index-1)
		}
		must(t, log.StoreLog(&raft.Log{Index: index, Data: make([]byte, 1024<<index)}))
	}
}
