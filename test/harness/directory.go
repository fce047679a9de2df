package harness

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// Directory has the files of a directory by their relative paths. Zeros at the end of a file are stored as a length,
// because a segment of raft-wal has 64 MiB and is mostly unwritten.
type Directory map[string]DirFile

// DirFile has a file's bytes without the zeros at its end, and its full size.
type DirFile struct {
	Data []byte
	Size int64
}

// ReadDir reads all files in a directory and its subdirectories.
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

// Write writes the files to a directory.
func (f Directory) Write(t testing.TB, dir string) {
	t.Helper()
	for name, file := range f {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, file.Data, 0o644), os.Truncate(path, file.Size)); err != nil {
			t.Fatal(err)
		}
	}
}

// FlipBit flips one bit of a file.
func FlipBit(path string, at int64, bit int) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	b := make([]byte, 1)
	if _, err := f.ReadAt(b, at); err != nil {
		return errors.Join(err, f.Close())
	}
	b[0] ^= 1 << bit
	_, err = f.WriteAt(b, at)
	return errors.Join(err, f.Close())
}
