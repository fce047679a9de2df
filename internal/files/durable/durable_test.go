package durable_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/files/durable"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantContents(t *testing.T, path, want string) {
	t.Helper()
	got, err := os.ReadFile(path)
	must(t, err)
	if string(got) != want {
		t.Errorf("%s contains %q, want %q", path, got, want)
	}
}

func TestFailedWriteKeepsTheOldFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	must(t, durable.WriteFile(path, []byte("old"), 0o600))

	failure := errors.New("source failed")
	err := durable.Write(path, 0o600, func(f *os.File) error {
		_, err := f.WriteString("half")
		return errors.Join(err, failure)
	})

	if !errors.Is(err, failure) {
		t.Errorf("Write with a failing callback returned %v, want %v", err, failure)
	}
	wantContents(t, path, "old")
	if entries, _ := os.ReadDir(dir); len(entries) != 1 {
		t.Errorf("after a failed write, the directory contains %v, want only the original file", entries)
	}
}

// A leftover partial file must not affect the new file's mode or redirect the write elsewhere.
func TestWriteIgnoresLeftoverTemporaryFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "key")
	other := filepath.Join(dir, "other")
	must(t, os.WriteFile(other, []byte("other"), 0o644))
	must(t, os.Symlink(other, path+".part"))

	must(t, durable.WriteFile(path, []byte("secret"), 0o600))

	wantContents(t, path, "secret")
	wantContents(t, other, "other")
	info, err := os.Lstat(path)
	must(t, err)
	if info.Mode() != 0o600 {
		t.Errorf("mode of the new file = %v, want a regular file with mode 0600", info.Mode())
	}
}

// A backup can start while the previous one is still running. Their contents must not get mixed up.
func TestConcurrentWriteToSameFileIsRejected(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "file")

	must(t, durable.Write(path, 0o600, func(f *os.File) error {
		err := durable.WriteFile(path, []byte("second"), 0o600)
		if err == nil || !strings.Contains(err.Error(), "another process") {
			t.Errorf("concurrent WriteFile = %v, want an error about another process", err)
		}
		_, err = f.WriteString("first")
		return err
	}))
	wantContents(t, path, "first")

	must(t, os.WriteFile(path+".part", []byte("left by a crash"), 0o600))
	must(t, durable.WriteFile(path, []byte("third"), 0o600))
	wantContents(t, path, "third")
}
