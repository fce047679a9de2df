package pool

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"golang.org/x/sys/unix"
)

// privatePair returns a pool with a private connection in use, and the backend's end of it.
func privatePair(t *testing.T) (*Pool, *Conn, net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	p := newTestPool(ln.Addr().String(), testLimits(1))
	t.Cleanup(p.Close)

	conn := mustGet(t, p)
	conn.Owner = "client"
	for { // a slow dial is raced by a second one
		backend, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = backend.Close() })
		if backend.RemoteAddr().String() == conn.LocalAddr().String() {
			return p, conn, backend
		}
	}
}

func TestClosingPrivateConnectionFreesItsPort(t *testing.T) {
	t.Parallel()
	p, conn, backend := privatePair(t)
	p.Put(conn)
	p.ClosePrivate("client")

	if _, err := backend.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the backend read %v, want io.EOF", err)
	}
	// Only an RST disconnects the backend while its own side is open.
	harness.Until(t, "the reset", func() bool { return !hasPeer(backend) })
}

// hasPeer reports whether c is still connected, if only in one direction.
func hasPeer(c net.Conn) (connected bool) {
	raw, _ := c.(*net.TCPConn).SyscallConn()
	_ = raw.Control(func(fd uintptr) {
		_, err := unix.Getpeername(int(fd))
		connected = err == nil
	})
	return connected
}

func TestClosingPrivateConnectionDeliversRestOfBody(t *testing.T) {
	t.Parallel()
	p, conn, backend := privatePair(t)
	_ = conn.SetWriteDeadline(time.Now().Add(time.Second))
	sent, _ := conn.Write(make([]byte, 64<<20)) // until the socket buffers are full
	p.Drop(conn)

	received, err := io.Copy(io.Discard, backend)
	if err != nil {
		t.Errorf("read the body: %v", err)
	}
	if received != int64(sent) {
		t.Errorf("the backend received %d bytes, want %d", received, sent)
	}
}
