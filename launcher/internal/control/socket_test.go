package control

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/dengine/dengine/internal/files/filelock"
	"github.com/dengine/dengine/internal/files/sockdir"
)

func TestExactlyOneClusterClaimsPorts(t *testing.T) {
	t.Setenv("DENGINE_TEST_SOCKET_SUFFIX", fmt.Sprint("-control-", os.Getpid()))
	t.Cleanup(func() { os.RemoveAll(sockdir.Path(os.Getuid())) })
	dir := t.TempDir()

	for range 30 {
		winners := make(chan *Socket, 8)
		var wg sync.WaitGroup
		for range cap(winners) {
			wg.Go(func() {
				s, err := Listen(dir, 0, "")
				if err == nil {
					winners <- s
				} else if !errors.Is(err, filelock.ErrLocked) {
					t.Errorf("Listen: %v", err)
				}
			})
		}
		wg.Wait()
		close(winners)

		if len(winners) != 1 {
			t.Errorf("%d clusters claimed the same ports, want 1", len(winners))
		}
		for s := range winners {
			s.Remove()
		}
	}
}

func TestLinkToUsersFileIsNotReplaced(t *testing.T) {
	t.Setenv("DENGINE_TEST_SOCKET_SUFFIX", fmt.Sprint("-link-", os.Getpid()))
	t.Cleanup(func() { os.RemoveAll(sockdir.Path(os.Getuid())) })
	dir := t.TempDir()
	link := filepath.Join(dir, "link")
	if err := errors.Join(os.Chmod(dir, 0o700), os.WriteFile(filepath.Join(dir, "file"), nil, 0o600), os.Symlink("file", link)); err != nil {
		t.Fatal(err)
	}

	if s, err := Listen(dir, 0, link); err == nil {
		s.Remove()
		t.Error("Listen succeeded, want an error")
	}

	if target, _ := os.Readlink(link); target != "file" {
		t.Errorf("the link points to %q, want the user's file", target)
	}
}
