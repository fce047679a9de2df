package harness_test

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// By the time a relay closes a connection to a dead node, it must already be refusing new ones.
// Crash detection relies on this to distinguish a dead node from a broken connection.
func TestRelayStopsListeningBeforeClosingConnections(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Relays: true, NoLB: true})

	for _, p := range c.Followers() {
		addr := p.Advertised.HTTP
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		// Do a round trip to make sure that the relay has connected to the node.
		if _, err := io.WriteString(conn, "GET /kv/a HTTP/1.1\r\nHost: n\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Read(make([]byte, 4096)); err != nil {
			t.Fatal(err)
		}

		p.Kill()
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			t.Fatal("read succeeded after the node was killed, want an error")
		}
		if newConn, err := net.Dial("tcp", addr); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("connecting to %s after it was killed: got %v, want ECONNREFUSED", p.Name, err)
			if err == nil {
				newConn.Close()
			}
		}
	}
}
