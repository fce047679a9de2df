package control

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/dengine/dengine/internal/files/sockdir"
)

// A connection that is made before a chmod stays open, so the socket must never have another mode.
// That moment would be brief, so the test watches many sockets being created.
func TestControlSocketIsPrivateAsSoonAsItExists(t *testing.T) {
	t.Setenv("DENGINE_TEST_SOCKET_SUFFIX", fmt.Sprint("-control-", os.Getpid()))
	t.Cleanup(func() { os.RemoveAll(sockdir.Path(os.Getuid())) })
	path := filepath.Join(sockdir.Path(os.Getuid()), "control")

	ctx, cancel := context.WithCancel(t.Context())
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()

	watcher.Go(func() {
		for ctx.Err() == nil {
			info, err := os.Lstat(path)
			if err == nil && info.Mode().Perm() != 0o600 {
				t.Errorf("socket permissions = %o, want 600", info.Mode().Perm())
				return
			}
		}
	})

	for range 2000 {
		s := &Socket{path: path}
		if err := s.listenFile(); err != nil {
			t.Fatalf("listenFile: %v", err)
		}
		s.Remove()
	}
}
