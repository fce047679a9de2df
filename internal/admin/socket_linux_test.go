package admin

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// A connection that is made before a chmod stays open, so the socket must never have another mode.
// That moment would be brief, so the test watches many sockets being created.
func TestSocketIsPrivateAsSoonAsItExists(t *testing.T) {
	dir := t.TempDir()
	ctx, cancel := context.WithCancel(t.Context())
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()

	watcher.Go(func() {
		for ctx.Err() == nil {
			info, err := os.Lstat(filepath.Join(dir, Socket))
			if err == nil && info.Mode().Perm() != 0o600 {
				t.Errorf("socket permissions = %o, want 600", info.Mode().Perm())
				return
			}
		}
	})

	for range 2000 {
		ln, err := Listen(dir, Socket)
		if err != nil {
			t.Fatalf("Listen: %v", err)
		}
		ln.Close()
	}
}
