//go:build !linux

package process

// portOwners returns nil, because finding a port's owner on this platform would require an external
// tool.
func portOwners() map[string]string { return nil }
