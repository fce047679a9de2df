package dial_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"regexp"
	"syscall"
	"testing"

	"github.com/dengine/dengine/internal/network/dial"
	"github.com/dengine/dengine/test/harness"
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

	// In /proc/net/tcp, the state follows the remote port. Some kernels report that port as zero
	// until the handshake completes.
	const synSent = "02"
	port := ln.Addr().(*net.TCPAddr).Port
	unanswered := regexp.MustCompile(fmt.Sprintf(":(%04X|0000) %s ", port, synSent))
	harness.Eventually(t, "three concurrent dial attempts", func() error {
		sockets, err := os.ReadFile("/proc/net/tcp")
		if n := len(unanswered.FindAll(sockets, -1)); err == nil && n < 3 {
			return fmt.Errorf("found %d sockets in SYN_SENT", n)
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
