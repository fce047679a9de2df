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
		t.Error("an update with an empty name erased the member's stored name, want n3 to be kept")
	}
}
