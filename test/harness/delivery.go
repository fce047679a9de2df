package harness

import (
	"net"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// WaitForDelivery waits until the other end of conn, an IPv4 loopback connection within this
// process, is readable or has been closed. Linux normally delivers data or a FIN before Write or
// Close returns, but gVisor and macOS deliver them asynchronously.
func WaitForDelivery(t T, conn net.Conn) {
	t.Helper()
	files, err := os.ReadDir("/dev/fd")
	if err != nil {
		t.Fatal(err)
	}

	for _, file := range files {
		fd, _ := strconv.Atoi(file.Name())
		Until(t, "delivery to the other end of the connection", func() bool {
			if !isPeer(fd, conn) {
				return true
			}
			n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
			return n > 0
		})
	}
}

// isPeer reports whether fd is the other end of conn.
func isPeer(fd int, conn net.Conn) bool {
	local, _ := unix.Getsockname(fd)
	if !samePort(local, conn.RemoteAddr()) {
		return false
	}
	remote, _ := unix.Getpeername(fd)
	return samePort(remote, conn.LocalAddr())
}

func samePort(sa unix.Sockaddr, addr net.Addr) bool {
	inet, ok := sa.(*unix.SockaddrInet4)
	return ok && inet.Port == addr.(*net.TCPAddr).Port
}
