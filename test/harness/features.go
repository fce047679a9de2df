package harness

import (
	"bytes"
	"errors"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// These probes query the kernel directly rather than through the code under test, so that a bug in
// that code cannot turn a failure into a skip. See also docs/reference/platforms.md.

// RequireAddress skips the test unless ip is a local address. Linux has all of 127.0.0.0/8, but
// macOS has only 127.0.0.1.
func RequireAddress(t Skipper, ip string) {
	t.Helper()
	conn, err := net.ListenPacket("udp", net.JoinHostPort(ip, "0"))
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		Skip(t, "this machine does not have the address", ip)
	}
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}

// RequireArrivalTimes skips the test unless the kernel reports when a socket last received data.
func RequireArrivalTimes(t Skipper) {
	t.Helper()
	requireTCP(t, "report when a connection last received data (TCP_INFO)", reportsArrivalTimes)
}

// RequireSendQueueSize skips the test unless the kernel reports how much of a socket's data is
// unacknowledged.
func RequireSendQueueSize(t Skipper) {
	t.Helper()
	requireTCP(t, "report the size of a connection's send queue (TIOCOUTQ)", func(fd int) bool {
		_, err := unix.IoctlGetInt(fd, unix.TIOCOUTQ)
		return err == nil
	})
}

// RequireUnsentLimit skips the test unless the kernel can limit a socket's unsent data.
func RequireUnsentLimit(t Skipper) {
	t.Helper()
	requireTCP(t, "limit a connection's unsent data (TCP_NOTSENT_LOWAT)", func(fd int) bool {
		// Setting the option proves nothing, because gVisor accepts and ignores it.
		_, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT)
		return err == nil
	})
}

// RequirePacketLoss skips the test unless the kernel supports DropPackets.
func RequirePacketLoss(t Skipper) {
	t.Helper()
	requireTCP(t, "drop a connection's packets on request (IP_MINTTL)", canDropPackets)
}

// RequireHolePunching skips the test unless the file system that contains dir can deallocate part
// of a file.
func RequireHolePunching(t Skipper, dir string) {
	t.Helper()
	f, err := os.CreateTemp(dir, "probe")
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(f.Name())
	defer f.Close()

	err = punchHole(f)
	if errors.Is(err, errors.ErrUnsupported) {
		Skip(t, "this file system cannot punch holes in a file (FALLOC_FL_PUNCH_HOLE)")
	}
	if err != nil {
		t.Fatal(err)
	}
}

// FUSEOutlivesUnmount reports whether the kernel keeps a FUSE connection open after its file system
// has been unmounted, as gVisor does. The server then never exits. The result is false if this
// process may not mount FUSE by itself.
func FUSEOutlivesUnmount(t T) bool {
	t.Helper()
	outlives, err := fuseOutlivesUnmount(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return outlives
}

// RequireFullDuplexTCP skips the test under gVisor, where a connection can stall for good once its
// buffers are full in both directions. That happens too rarely to probe for, so this looks for the
// fixed build date that gVisor reports.
func RequireFullDuplexTCP(t Skipper) {
	t.Helper()
	version, _ := os.ReadFile("/proc/version") // missing on macOS
	if bytes.Contains(version, []byte("Sun Jan 10 15:06:54 PST 2016")) {
		Skip(t, "this kernel can stall a TCP connection whose buffers are full in both directions")
	}
}

// requireTCP skips the test unless probe returns true for a connected TCP socket.
func requireTCP(t Skipper, feature string, probe func(fd int) bool) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	conn, err := net.DialTCP("tcp", nil, ln.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	raw, err := conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}

	var supported bool
	if err := raw.Control(func(fd uintptr) { supported = probe(int(fd)) }); err != nil {
		t.Fatal(err)
	}
	if !supported {
		Skip(t, "this kernel does not", feature)
	}
}
