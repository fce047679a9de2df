package peer

import (
	"path/filepath"
	"testing"
)

// A handshake that ends after the removal of a member has no name for it.
func TestNameOfARemovedMemberIsKept(t *testing.T) {
	s, err := OpenStarts(filepath.Join(t.TempDir(), StartsFile), "own")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"n3", ""} {
		if err := s.noteStart("id", name, startHistory{1, []string{"run"}}, true); err != nil {
			t.Fatal(err)
		}
	}
	if !s.KnowsName("n3") {
		t.Error("the name is forgotten, want it kept")
	}
}
