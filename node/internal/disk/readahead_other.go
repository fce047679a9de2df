//go:build !linux

package disk

// EnableReadahead is a no-op on this platform.
func EnableReadahead(string) {}
