//go:build !linux

package process

// holders returns nothing: on this system, only other programs could tell.
func holders() map[string]string { return nil }
