//go:build !linux

package disk

import (
	"errors"
	"os"
)

// SyncData blocks until the data of f is on disk.
func SyncData(f *os.File) error { return f.Sync() }

// WriteOut blocks until the data of f is on disk.
func WriteOut(f *os.File) error { return f.Sync() }

// PunchHole is not supported on this platform.
func PunchHole(*os.File, int64, int64) error { return errors.ErrUnsupported }

// DropCache has no effect on this platform.
func DropCache(*os.File, int64, int64) error { return nil }

// IsUnshared returns false, because this platform cannot tell whether f is open elsewhere.
func IsUnshared(*os.File) bool { return false }
