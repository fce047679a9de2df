//go:build !linux

package client

import "net"

// unacknowledged returns 0, because the send queue is only inspected on Linux.
func unacknowledged(net.Conn) int { return 0 }
