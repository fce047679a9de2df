package dial_test

import (
	"context"
	"fmt"
	"net"
	"syscall"
	"testing"

	"github.com/dengine/dengine/internal/network/dial"
	"github.com/dengine/dengine/test/harness"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Linux drops SYNs while the accept queue is full. Eager should keep retrying and connect once the
// queue drains.
func TestDialerRetriesWhenSYNIsUnanswered(t *testing.T) {
	t.Parallel()
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	socket, err := ln.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	_ = socket.Control(func(fd uintptr) { err = syscall.Listen(int(fd), 0) }) // a backlog of 0 queues one connection
	if err != nil {
		t.Fatal(err)
	}
	first, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()

	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.WaitTimeout)
	defer cancel()
	dialed := make(chan error, 1)
	go func() {
		conn, err := dial.Eager(ctx, ln.Addr().String())
		if err == nil {
			conn.Close()
		}
		dialed <- err
	}()

	proc, err := procfs.NewDefaultFS()
	if err != nil {
		t.Fatal(err)
	}
	port := uint64(ln.Addr().(*net.TCPAddr).Port)
	harness.Eventually(t, "three concurrent dial attempts", func() error {
		sockets, err := proc.NetTCP() //nolint:staticcheck // deprecated in favour of netlink, which would be a new dependency
		unanswered := 0
		for _, s := range sockets {
			// Some kernels report the remote port as zero until the handshake completes.
			if s.St == unix.BPF_TCP_SYN_SENT && (s.RemPort == port || s.RemPort == 0) {
				unanswered++
			}
		}
		if err == nil && unanswered < 3 {
			return fmt.Errorf("found %d sockets in SYN_SENT", unanswered)
		}
		return err
	})

	conn, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := <-dialed; err != nil {
		t.Errorf("dial failed even after the server's accept queue drained: %v", err)
	}
}
