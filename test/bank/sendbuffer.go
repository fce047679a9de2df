package main

import "syscall"

// limitSendBuffers sets the send buffer of the process's listening sockets, which accepted
// connections inherit. On loopback, the kernel would otherwise take a megabyte of a response at once,
// and deliver it even if the node then froze or exited.
//
// The node does not expose its listeners, but they are among the first files that it opens.
func limitSendBuffers(size int) error {
	const maxDescriptor = 256
	for fd := range maxDescriptor {
		listening, err := syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_ACCEPTCONN)
		if err != nil || listening == 0 {
			continue
		}
		if err := syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_SNDBUF, size); err != nil {
			return err
		}
	}
	return nil
}
