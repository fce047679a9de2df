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

// When a connection ends because its node died, the relay refuses new connections at that moment. Crash detection
// depends on this to tell a dead node from a broken connection.
func TestRelayRefusesBeforeItHangsUp(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Relays: true, NoLB: true})
	for _, p := range c.Followers() {
		known := p.Known.HTTP
		conn, err := net.Dial("tcp", known)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		// A response shows that the connection has reached the node.
		if _, err := io.WriteString(conn, "GET /kv/a HTTP/1.1\r\nHost: n\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Read(make([]byte, 4096)); err != nil {
			t.Fatal(err)
		}
		p.Kill()
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			t.Fatal("a dead node has sent data")
		}
		if again, err := net.Dial("tcp", known); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("the port of %s, which is dead: %v, want a refused connection", p.Name, err)
			if err == nil {
				again.Close()
			}
		}
	}
}
