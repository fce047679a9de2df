package admin

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/files/sockdir"
)

// dirWithoutSockets returns a directory in which Socket cannot be created.
func dirWithoutSockets(t *testing.T) string {
	t.Helper()
	t.Setenv("DENGINE_TEST_SOCKET_SUFFIX", fmt.Sprint("-admin-", os.Getpid()))
	t.Cleanup(func() { os.RemoveAll(sockdir.Path(os.Getuid())) })

	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, Socket, "obstacle"), 0o700); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestAdminSocketFallsBackToPerUserDirectory(t *testing.T) {
	dir := dirWithoutSockets(t)
	ln, err := Listen(dir, Socket)
	if err != nil {
		t.Fatalf("Listen: %v", err)
	}
	defer ln.Close()

	info, err := os.Stat(ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	if got := info.Mode().Perm(); got != 0o600 {
		t.Errorf("admin socket permissions = %o, want 600", got)
	}

	conn, err := Dial(t.Context(), dir, Socket)
	if err != nil {
		t.Fatalf("Dial: %v", err)
	}
	conn.Close()
	if _, err := Dial(t.Context(), t.TempDir(), Socket); !errors.Is(err, errNotRunning) {
		t.Errorf("Dial in a directory with no admin socket returned %v, want %v", err, errNotRunning)
	}

	ln.Close()
	if _, err := os.Stat(ln.Addr().String()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Stat of the socket file after Close = %v, want %v", err, os.ErrNotExist)
	}
}

func TestWorldWritableSocketDirectoryIsRejected(t *testing.T) {
	dir := dirWithoutSockets(t)
	ln, err := Listen(dir, Socket)
	if err != nil {
		t.Fatalf("Listen: %v", err)
	}
	defer ln.Close()
	if err := os.Chmod(sockdir.Path(os.Getuid()), 0o777); err != nil {
		t.Fatal(err)
	}

	if _, err := Dial(t.Context(), dir, Socket); err == nil {
		t.Error("Dial succeeded with a world-writable socket directory, want an error")
	}
	_, err = Listen(dir, Socket)
	if want := "not writable by other users"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("Listen with a world-writable socket directory = %v, want an error containing %q", err, want)
	}
}
