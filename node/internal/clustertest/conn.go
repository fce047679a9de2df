package clustertest

import (
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/test/harness"
)

// Dial opens a connection with a deadline, which is closed at the end of the test.
func Dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(harness.Patience)); err != nil {
		t.Fatal(err)
	}
	return c
}

// Leave closes the sending half of a connection, and checks that its write is dropped. then is called
// in between.
func Leave(t *testing.T, c net.Conn, then func()) {
	t.Helper()
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	then()
	got, _ := io.ReadAll(c)
	for _, want := range []string{`"client_left"`, protocol.HeaderOutcome + ": not-applied"} {
		if !strings.Contains(string(got), want) {
			t.Errorf("got %q, want %s", got, want)
		}
	}
}
