//go:build !faults

package storage

// injectFault returns nil. Builds with the tag faults inject faults here.
func injectFault(string) error { return nil }

// losesWrites returns false. Builds with the tag faults can acknowledge entries that are not on
// disk yet.
func losesWrites() bool { return false }
