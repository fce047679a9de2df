package harness

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// Directory is an in-memory copy of a directory tree, keyed by relative path. Trailing zeros are
// trimmed from each file because bbolt grows its file ahead of the data.
type Directory map[string]DirFile

// DirFile holds a file's contents, with trailing zeros trimmed, and its original size.
type DirFile struct {
	Data []byte
	Size int64
}

// ReadDir recursively reads all the files in dir.
func ReadDir(t testing.TB, dir string) Directory {
	t.Helper()
	out := make(Directory)
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		name, _ := filepath.Rel(dir, path)
		out[name] = DirFile{bytes.Clone(bytes.TrimRight(b, "\x00")), int64(len(b))}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// Write recreates the files under dir.
func (d Directory) Write(t testing.TB, dir string) {
	t.Helper()
	for name, file := range d {
		path := filepath.Join(dir, name)
		err := errors.Join(
			os.MkdirAll(filepath.Dir(path), 0o755),
			os.WriteFile(path, file.Data, 0o644),
			os.Truncate(path, file.Size),
		)
		if err != nil {
			t.Fatal(err)
		}
	}
}

// FlipBit inverts one bit of the byte at the given file offset.
func FlipBit(path string, offset int64, bit int) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}

	b := make([]byte, 1)
	if _, err := f.ReadAt(b, offset); err != nil {
		return errors.Join(err, f.Close())
	}
	b[0] ^= 1 << bit
	_, err = f.WriteAt(b, offset)
	return errors.Join(err, f.Close())
}
