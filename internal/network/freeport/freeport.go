// Package freeport reserves loopback TCP ports for test clusters, whose members must know each
// other's addresses in advance and keep them across restarts.
package freeport

import (
	"fmt"
	"math/rand/v2"
	"net"
	"syscall"
)

// Min (inclusive) and Max (exclusive) bound the ports that tests use. The range is above dengine's
// default ports and below the ephemeral ports, which start at 16000 under gVisor, 32768 on Linux
// and 49152 on macOS. An outgoing connection could otherwise take a restarting node's port.
const Min, Max = 11000, 16000

// Any is like Reserve but picks a random port between Min and Max.
func Any() (addr string, release func(), err error) {
	for range 1000 {
		addr, release, err = Reserve(Min + rand.IntN(Max-Min))
		if err == nil {
			return addr, release, nil
		}
	}
	return "", nil, fmt.Errorf("find a free port between %d and %d: %w", Min, Max, err)
}

// Reserve checks that a TCP port on 127.0.0.1 is free and returns its address. No other caller, in
// this process or another, can reserve the port until release is called or this process exits.
func Reserve(port int) (addr string, release func(), err error) {
	addr = fmt.Sprintf("127.0.0.1:%d", port)

	// The UDP port with the same number serves as the lock. Unlike a lock file, it works across
	// users and leaves nothing behind.
	lock, err := net.ListenPacket("udp", addr)
	if err != nil {
		return "", nil, err
	}

	if err := checkFree(port); err != nil {
		lock.Close()
		return "", nil, fmt.Errorf("bind %s: %w", addr, err)
	}
	return addr, func() { lock.Close() }, nil
}

// checkFree briefly binds a TCP port. It holds ForkLock because a child forked in the meantime
// would keep the port until it calls exec. That rules out net.Listen, which takes the same lock on
// macOS and could deadlock.
func checkFree(port int) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()

	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	defer syscall.Close(fd)

	// Ignore connections in TIME_WAIT, as net.Listen does.
	if err := syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1); err != nil {
		return err
	}
	return syscall.Bind(fd, &syscall.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}})
}
