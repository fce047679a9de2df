//go:build !linux

package stream

// isDead cannot tell on this system, which closes the connection itself after a few minutes.
func (l *link) isDead() bool { return false }
