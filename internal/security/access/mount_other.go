//go:build !linux

package access

// isMountPoint returns false, since containers that mount single files run on Linux.
func isMountPoint(string) bool { return false }

type seenMounts struct{}

// checkUnmoved returns nil, for the same reason.
func (seenMounts) checkUnmoved(string) error { return nil }
