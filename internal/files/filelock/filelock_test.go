package filelock_test

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"github.com/dengine/dengine/internal/files/filelock"
)

func TestCloseReleasesLockInheritedByChild(t *testing.T) {
	dir := t.TempDir()
	open := func() *os.File {
		f, err := os.Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	first, second := open(), open()
	defer second.Close()

	if err := filelock.Wait(first); err != nil {
		t.Fatal(err)
	}
	inherited, err := syscall.Dup(int(first.Fd())) // simulate a fork
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(inherited)

	if err := filelock.Try(second); !errors.Is(err, filelock.ErrLocked) {
		t.Fatalf("Try while locked = %v, want ErrLocked", err)
	}

	if err := filelock.Close(first); err != nil {
		t.Fatal(err)
	}
	if err := filelock.Try(second); err != nil {
		t.Errorf("Try after Close = %v, want nil", err)
	}
}
