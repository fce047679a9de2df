package peer

import (
	"path/filepath"
	"testing"
)

// A handshake that ends after the removal of a member has no name for it.
func TestNameOfARemovedMemberIsKept(t *testing.T) {
	s, err := OpenIncarnations(filepath.Join(t.TempDir(), IncarnationsFile), "own")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"n3", ""} {
		if err := s.noteIncarnation("id", name, historyOf(1, "a"), true); err != nil {
			t.Fatal(err)
		}
	}
	if !s.KnowsName("n3") {
		t.Error("the name is forgotten, want it kept")
	}
}
