package datadir

import (
	"os"
	"path/filepath"
	"testing"
)

// A data directory contains all the keys, so only its owner should be able to read it. This also
// applies to directories created by "dengine-node restore".
func TestDataDirectoryIsReadableOnlyByOwner(t *testing.T) {
	t.Parallel()
	d, err := Lock(filepath.Join(t.TempDir(), "n1"))
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	info, err := os.Stat(d.Path)
	if err != nil {
		t.Fatal(err)
	}
	if mode := info.Mode().Perm(); mode != 0o700 {
		t.Errorf("data directory mode = %o, want 700", mode)
	}
}
