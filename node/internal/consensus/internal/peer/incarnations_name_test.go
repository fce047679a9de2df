package peer

import (
	"path/filepath"
	"testing"
)

// If a member is removed during a handshake, its incarnation is recorded with an empty name. That
// must not erase the stored name.
func TestNodeRemembersNameOfRemovedMember(t *testing.T) {
	s, err := OpenIncarnations(filepath.Join(t.TempDir(), IncarnationsFile), "own")
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"n3", ""} {
		if err := s.record("id", name, newHistory(1, "a"), true); err != nil {
			t.Fatal(err)
		}
	}

	if !s.KnowsName("n3") {
		t.Error("the node forgot the name n3 when that member was recorded again without a name")
	}
}
