//go:build !linux

package disk

import (
	"errors"
	"os"
	"slices"
)

// SyncData flushes f's data to disk.
func SyncData(f *os.File) error { return f.Sync() }

// WriteAllAt writes pieces to f one after another, starting at offset.
func WriteAllAt(f *os.File, pieces [][]byte, offset int64) error {
	_, err := f.WriteAt(slices.Concat(pieces...), offset)
	return err
}

// WriteOut is the same as SyncData on this platform.
func WriteOut(f *os.File) error { return f.Sync() }

// PunchHole is not supported on this platform.
func PunchHole(*os.File, int64, int64) error { return errors.ErrUnsupported }

// Allocate is not supported on this platform.
func Allocate(*os.File, int64) error { return errors.ErrUnsupported }

// DropCache is a no-op on this platform.
func DropCache(*os.File, int64, int64) error { return nil }

// IsUnshared always returns false, since this platform has no way to check whether a file is open
// elsewhere.
func IsUnshared(*os.File) bool { return false }
