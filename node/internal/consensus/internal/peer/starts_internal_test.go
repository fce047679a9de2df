package peer

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// historyOf returns the history of a node in the start with this number. Each letter of runs is the
// name of a start.
func historyOf(number uint64, runs string) startHistory {
	return startHistory{number, strings.Split(runs, "")}
}

// A peer is an older copy if its history does not continue the one that it stated earlier.
func TestOlderCopyIsNoticed(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		earlier []startHistory
		now     startHistory
		older   bool
	}{
		"the first":                     {nil, historyOf(1, "a"), false},
		"the next":                      {[]startHistory{historyOf(1, "a")}, historyOf(2, "ab"), false},
		"after some unknown starts":     {[]startHistory{historyOf(1, "a")}, historyOf(4, "abcd"), false},
		"after many unknown starts":     {[]startHistory{historyOf(1, "a")}, historyOf(9, "ghi"), false},
		"another connection":            {[]startHistory{historyOf(2, "ab")}, historyOf(2, "ab"), false},
		"an older copy":                 {[]startHistory{historyOf(3, "abc")}, historyOf(2, "ax"), true},
		"a copy that is one run old":    {[]startHistory{historyOf(3, "abc")}, historyOf(3, "abx"), true},
		"a copy that was started again": {[]startHistory{historyOf(3, "abc")}, historyOf(5, "abxyz"), true},
		"a copy from an earlier start":  {[]startHistory{historyOf(2, "ab"), historyOf(3, "abc")}, historyOf(2, "ab"), true},
		"a peer without a history":      {[]startHistory{historyOf(3, "abc")}, startHistory{}, false},
	} {
		path := filepath.Join(t.TempDir(), StartsFile)
		for i, l := range append(tt.earlier, tt.now) {
			kept, err := OpenStarts(path, "run") // known starts survive a restart of the node
			if err != nil {
				t.Fatal(err)
			}
			err = kept.noteStart("n2", "name", l, true)
			if older := errors.Is(err, ErrOlderCopy); older != (tt.older && i == len(tt.earlier)) || (err != nil && !older) {
				t.Errorf("%s: noteStart with history %+v: got error %v, want ErrOlderCopy: %v, and no other error", name, l, err, tt.older && i == len(tt.earlier))
			}
		}
	}
}

// A directory has the names of its last starts.
func TestStartsAreKept(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), StartsFile)
	var last startHistory
	for i := range keptRuns + 3 {
		s, err := OpenStarts(path, string(rune('a'+i)))
		if err != nil {
			t.Fatal(err)
		}
		now := s.history()
		if i > 0 && !now.follows(start{Number: last.Start, Run: last.Runs[len(last.Runs)-1]}) {
			t.Errorf("history after a restart: got %+v, want one that follows %+v", now, last)
		}
		last = now
	}
	if last.Start != keptRuns+3 || len(last.Runs) != keptRuns {
		t.Errorf("got history %+v, want start %d with %d names", last, keptRuns+3, keptRuns)
	}
}

// If a peer's start cannot be stored, the peer is refused, and its next connection tries again.
func TestStartThatCannotBeKept(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "d")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	s, err := OpenStarts(filepath.Join(dir, StartsFile), "run")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := s.noteStart("n2", "name", historyOf(1, "a"), true); err == nil || errors.Is(err, ErrOlderCopy) {
			t.Errorf("noteStart that cannot store the start: got %v, want an error other than ErrOlderCopy", err)
		}
	}
}

func TestDamagedStarts(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), StartsFile)
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenStarts(path, "run"); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("got error %v, want one that names the file", err)
	}
}
