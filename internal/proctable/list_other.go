//go:build !linux

package proctable

// List reports that the process table is unavailable, since it relies on Linux's /proc.
func List() (all []Process, ok bool) { return nil, false }
