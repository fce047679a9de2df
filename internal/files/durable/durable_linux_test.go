package durable_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/dengine/dengine/internal/files/durable"
	"golang.org/x/sys/unix"
)

// On an rclone mount, opening a file for writing during its upload replaces it with an empty one,
// which the first writer would then rename over the old file.
func TestOverlappingWriteDoesNotOpenPartialFileForWriting(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "file")
	events, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	must(t, err)
	defer unix.Close(events)

	_ = durable.Write(path, 0o600, func(f *os.File) error {
		_, err := unix.InotifyAddWatch(events, f.Name(), unix.IN_CLOSE_WRITE)
		must(t, err)

		must(t, durable.WriteFile(path, []byte("second"), 0o600))

		_, err = unix.Read(events, make([]byte, unix.SizeofInotifyEvent))
		if !errors.Is(err, unix.EAGAIN) {
			t.Errorf("reading an IN_CLOSE_WRITE event for the partial file returned %v, want EAGAIN (no event)", err)
		}
		return nil
	})
	wantContents(t, path, "second")
}
