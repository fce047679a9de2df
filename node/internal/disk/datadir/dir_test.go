package datadir

import (
	"os"
	"path/filepath"
	"testing"
)

// Only the owner may read a data directory, because it has all keys. This includes one that
// "dengine-node restore" creates.
func TestOthersDoNotReadTheDirectory(t *testing.T) {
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
		t.Errorf("the directory has mode %o, want 700", mode)
	}
}
