package harness_test

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// echoAddrEnv is the environment variable that makes the test binary run an echo server on the
// given address.
const echoAddrEnv = "HARNESS_TEST_ECHO"

// With a plain SIGKILL, the kernel would immediately close the connection and refuse new ones.
func TestConnectionsToDeadHostTimeOut(t *testing.T) {
	if addr := os.Getenv(echoAddrEnv); addr != "" {
		serveEcho(t, addr)
	}
	t.Parallel()

	addr := harness.FreePorts(t, 1)[0]
	p := harness.StartProcess(t, "", os.Args[0], []string{"-test.run", "^TestConnectionsToDeadHostTimeOut$"}, echoAddrEnv+"="+addr)
	harness.WaitForPort(t, "the echo server", addr)
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	echo := func(timeout time.Duration) error {
		_, writeErr := conn.Write([]byte{1})
		deadlineErr := conn.SetReadDeadline(time.Now().Add(timeout))
		_, readErr := conn.Read(make([]byte, 1))
		return errors.Join(writeErr, deadlineErr, readErr)
	}
	if err := echo(harness.WaitTimeout); err != nil {
		t.Fatal(err)
	}

	p.KillHost()
	const timeout = 50 * time.Millisecond
	if err := echo(timeout); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("using an open connection to the dead host: got %v, want a timeout", err)
	}
	if _, err := net.DialTimeout("tcp", addr, timeout); !os.IsTimeout(err) {
		t.Errorf("connecting to the dead host: got %v, want a timeout", err)
	}

	p.Start()
	harness.WaitForPort(t, "the echo server", addr)
	if err := echo(harness.WaitTimeout); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("using the old connection after the host restarted: got %v, want ECONNRESET", err)
	}
}

func serveEcho(t *testing.T, addr string) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	for {
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		go func() { _, _ = io.Copy(conn, conn) }()
	}
}
