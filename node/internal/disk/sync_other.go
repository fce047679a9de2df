//go:build !linux

package disk

import (
	"errors"
	"os"
)

// SyncData flushes f's data to disk.
func SyncData(f *os.File) error { return f.Sync() }

// WriteOut is the same as SyncData on this platform.
func WriteOut(f *os.File) error { return f.Sync() }

// PunchHole is not supported on this platform.
func PunchHole(*os.File, int64, int64) error { return errors.ErrUnsupported }

// DropCache is a no-op on this platform.
func DropCache(*os.File, int64, int64) error { return nil }

// IsUnshared always returns false, since this platform has no way to check whether a file is open
// elsewhere.
func IsUnshared(*os.File) bool { return false }
