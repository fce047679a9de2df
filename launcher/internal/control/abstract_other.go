//go:build unix && !linux

package control

import "net"

// Only Linux has abstract addresses. On this platform, a socket is just a file.

func addresses(socket string) []string { return []string{socket} }

func globAbstract(string) []string { return nil }

// isTrustedServer always returns true, since the directory's permissions protect the socket.
func isTrustedServer(net.Conn, string) bool { return true }

func (*Socket) listenAbstract() error { return nil }
