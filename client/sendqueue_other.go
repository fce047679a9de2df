//go:build !linux

package client

import "net"

// unackedBytes always returns 0, because we only inspect the send queue on Linux.
func unackedBytes(net.Conn) int { return 0 }
