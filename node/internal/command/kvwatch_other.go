//go:build !linux

package command

import "os"

// hasUnreadOutput always returns false, because we only inspect pipes on Linux.
func hasUnreadOutput(*os.File) bool { return false }

// newAnonymousFile returns an empty file that has no name.
func newAnonymousFile() (*os.File, error) {
	f, err := os.CreateTemp("", "dengine-watch-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}
