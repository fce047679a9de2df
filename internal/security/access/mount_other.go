//go:build !linux

package access

// isMountPoint returns false, since containers that mount single files run on Linux.
func isMountPoint(string) bool { return false }

// findMount returns the zero value, for the same reason.
func findMount(string) mount { return mount{} }
