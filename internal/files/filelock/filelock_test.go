package filelock_test

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"github.com/dengine/dengine/internal/files/filelock"
)

func TestCloseReleasesLockEvenIfChildProcessInheritedIt(t *testing.T) {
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
		t.Fatalf("locking an already locked file returned %v, want ErrLocked", err)
	}

	if err := filelock.Close(first); err != nil {
		t.Fatal(err)
	}
	if err := filelock.Try(second); err != nil {
		t.Errorf("locking the file after its holder closed it returned %v, want nil", err)
	}
}
