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

// Dial connects to addr and sets a deadline on the connection. The connection is closed when the
// test ends.
func Dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
		t.Fatal(err)
	}
	return c
}

// AbandonWrite half-closes c, calls afterClose, and checks that the node drops the pending write.
func AbandonWrite(t *testing.T, c net.Conn, afterClose func()) {
	t.Helper()
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	afterClose()

	got, _ := io.ReadAll(c)
	for _, want := range []string{`"client_left"`, protocol.HeaderOutcome + ": not-applied"} {
		if !strings.Contains(string(got), want) {
			t.Errorf("response = %q, want it to contain %s", got, want)
		}
	}
}
