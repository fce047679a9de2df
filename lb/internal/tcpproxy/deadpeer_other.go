//go:build !linux

package tcpproxy

// hasDeadPeer is not implemented on this platform. The kernel closes dead connections after a few
// minutes.
func (l *link) hasDeadPeer() bool { return false }
