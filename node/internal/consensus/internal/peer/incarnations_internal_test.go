package peer

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// historyOf returns the history of a node in the incarnation with this number. Each letter of ids is
// the id of an incarnation.
func historyOf(number uint64, ids string) incarnationHistory {
	return incarnationHistory{number, strings.Split(ids, "")}
}

// A peer is an older copy if its history does not continue the one that it stated earlier.
func TestOlderCopyIsNoticed(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		earlier []incarnationHistory
		now     incarnationHistory
		older   bool
	}{
		"the first":                          {nil, historyOf(1, "a"), false},
		"the next":                           {[]incarnationHistory{historyOf(1, "a")}, historyOf(2, "ab"), false},
		"after some unknown incarnations":    {[]incarnationHistory{historyOf(1, "a")}, historyOf(4, "abcd"), false},
		"after many unknown incarnations":    {[]incarnationHistory{historyOf(1, "a")}, historyOf(9, "ghi"), false},
		"another connection":                 {[]incarnationHistory{historyOf(2, "ab")}, historyOf(2, "ab"), false},
		"an older copy":                      {[]incarnationHistory{historyOf(3, "abc")}, historyOf(2, "ax"), true},
		"a copy that is one incarnation old": {[]incarnationHistory{historyOf(3, "abc")}, historyOf(3, "abx"), true},
		"a copy that was started again":      {[]incarnationHistory{historyOf(3, "abc")}, historyOf(5, "abxyz"), true},
		"a copy from an earlier incarnation": {[]incarnationHistory{historyOf(2, "ab"), historyOf(3, "abc")}, historyOf(2, "ab"), true},
		"a peer without a history":           {[]incarnationHistory{historyOf(3, "abc")}, incarnationHistory{}, false},
	} {
		path := filepath.Join(t.TempDir(), IncarnationsFile)
		for i, l := range append(tt.earlier, tt.now) {
			kept, err := OpenIncarnations(path, "run") // known incarnations survive a restart of the node
			if err != nil {
				t.Fatal(err)
			}
			err = kept.noteIncarnation("n2", "name", l, true)
			if older := errors.Is(err, ErrOlderCopy); older != (tt.older && i == len(tt.earlier)) || (err != nil && !older) {
				t.Errorf("%s: noteIncarnation with history %+v: got error %v, want ErrOlderCopy: %v, and no other error", name, l, err, tt.older && i == len(tt.earlier))
			}
		}
	}
}

// A directory has the ids of its last incarnations.
func TestIncarnationsAreKept(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), IncarnationsFile)
	var last incarnationHistory
	for i := range keptIncarnations + 3 {
		s, err := OpenIncarnations(path, string(rune('a'+i)))
		if err != nil {
			t.Fatal(err)
		}
		now := s.history()
		if i > 0 && !now.follows(incarnation{Number: last.Number, ID: last.IDs[len(last.IDs)-1]}) {
			t.Errorf("history after a restart: got %+v, want one that follows %+v", now, last)
		}
		last = now
	}
	if last.Number != keptIncarnations+3 || len(last.IDs) != keptIncarnations {
		t.Errorf("got history %+v, want incarnation %d with %d ids", last, keptIncarnations+3, keptIncarnations)
	}
}

// If a peer's incarnation cannot be stored, the peer is refused, and its next connection tries again.
func TestStartThatCannotBeKept(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "d")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	s, err := OpenIncarnations(filepath.Join(dir, IncarnationsFile), "run")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := s.noteIncarnation("n2", "name", historyOf(1, "a"), true); err == nil || errors.Is(err, ErrOlderCopy) {
			t.Errorf("noteIncarnation that cannot store the incarnation: got %v, want an error other than ErrOlderCopy", err)
		}
	}
}

func TestDamagedIncarnations(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), IncarnationsFile)
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenIncarnations(path, "run"); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("got error %v, want one that names the file", err)
	}
}
