//go:build !faults

package storage

// injectFault is a no-op unless built with the "faults" tag.
func injectFault(string) error { return nil }

// losesWrites is always false unless built with the "faults" tag, which lets tests make a node
// acknowledge entries before they are on disk.
func losesWrites() bool { return false }
