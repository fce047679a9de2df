package relay_test

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
)

// dialViaRelay puts a relay for node "n" in front of ln and connects to it. It also returns the
// relay's address.
func dialViaRelay(t *testing.T, n *relay.Network, ln net.Listener) (c net.Conn, addr string) {
	t.Helper()
	addr = harness.FreePorts(t, 1)[0]
	n.Add("n", relay.Clients, addr, ln.Addr().String())
	t.Cleanup(n.Close)
	harness.Eventually(t, "the relay", func() (err error) {
		c, err = net.Dial("tcp", addr)
		return err
	})
	t.Cleanup(func() { c.Close() })
	return c, addr
}

// On a busy machine, a killed process can keep accepting connections for a while after its existing
// ones close. The relay must hide this by refusing new connections before it closes the old ones.
func TestConnectionsToKilledNodeAreRefused(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })

	checks := atomic.Int32{}
	n := relay.New(func(string) bool {
		if checks.Add(1) == 3 { // the port closes only after three checks
			ln.Close()
		}
		return true
	})

	caller, addr := dialViaRelay(t, n, ln)
	if _, err := caller.Write([]byte("word")); err != nil {
		t.Fatal(err)
	}

	for buf := make([]byte, 1); ; { // skip the relay's probes, which don't send any data
		c, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		n, _ := c.Read(buf)
		c.Close()
		if n > 0 {
			break
		}
	}

	if _, err := caller.Read(make([]byte, 1)); err == nil {
		t.Fatal("client received data from a killed node, want a closed connection")
	}
	if _, err := net.Dial("tcp", addr); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("dialling a killed node (after %d liveness checks) returned %v, want ECONNREFUSED", checks.Load(), err)
	}
}

// A node that is shutting down closes its port before it has finished responding.
func TestConnectionsOutliveTheListenerOfALiveNode(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })

	caller, addr := dialViaRelay(t, relay.New(func(string) bool { return false }), ln)
	caller.Write([]byte("?"))
	var node net.Conn
	for n := 0; n == 0; n, _ = node.Read(make([]byte, 1)) { // skip the relay's probes
		if node, err = ln.Accept(); err != nil {
			t.Fatal(err)
		}
		defer node.Close()
	}

	ln.Close()
	harness.Until(t, "the relay to refuse connections", func() bool {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			c.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	})

	node.Write([]byte("!"))
	if _, err := io.ReadFull(caller, make([]byte, 1)); err != nil {
		t.Errorf("reading the node's last response: %v", err)
	}
}
