package netfault_test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/netfault"
)

// neverDying is the isDying callback for tests that don't kill nodes.
func neverDying(string) bool { return false }

// dialEchoServer starts an echo server as node "n" and connects to it through a relay.
func dialEchoServer(t *testing.T, n *netfault.Network) net.Conn {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })

	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				_, _ = io.Copy(c, c)
			}()
		}
	}()

	c, _ := dialViaRelay(t, n, ln)
	return c
}

// dialViaRelay puts a relay for node "n" in front of ln and connects to it. It also returns the
// relay's address.
func dialViaRelay(t *testing.T, n *netfault.Network, ln net.Listener) (c net.Conn, addr string) {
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

// roundTrip sends four bytes and returns how long they take to be echoed.
func roundTrip(c net.Conn, timeout time.Duration) (time.Duration, error) {
	start := time.Now()
	if err := c.SetDeadline(start.Add(timeout)); err != nil {
		return 0, err
	}
	if _, err := c.Write([]byte("word")); err != nil {
		return 0, err
	}
	_, err := io.ReadFull(c, make([]byte, 4))
	return time.Since(start), err
}

func TestSlowLinkAddsLatency(t *testing.T) {
	t.Parallel()
	n := netfault.New(neverDying)
	c := dialEchoServer(t, n)
	if _, err := roundTrip(c, harness.WaitTimeout); err != nil {
		t.Fatal(err)
	}

	heal := n.Slow(200*time.Millisecond, relay.Both("n", relay.Clients)...)
	took, err := roundTrip(c, harness.WaitTimeout)
	if err != nil {
		t.Fatalf("round trip on a slow link: %v", err)
	}
	if want := 300 * time.Millisecond; took < want { // at least 150 ms in each direction
		t.Errorf("round trip on a slow link took %v, want at least %v", took, want)
	}

	heal()
	harness.Eventually(t, "a fast round trip after healing", func() error {
		took, err := roundTrip(c, harness.WaitTimeout)
		if err != nil {
			return err
		}
		if took > 100*time.Millisecond {
			return fmt.Errorf("round trip took %v, want at most 100ms", took)
		}
		return nil
	})
}

func TestDistantLinkDoesNotBufferLargeResponse(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })

	const size = 1 << 20
	took := make(chan time.Duration, 1)
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			if _, err := c.Read(make([]byte, 1)); err == nil { // the relay's probes send nothing
				_ = c.(*net.TCPConn).SetWriteBuffer(32 << 10) // if this fails, so does the test
				start := time.Now()
				c.Write(make([]byte, size))
				took <- time.Since(start)
			}
			c.Close()
		}
	}()

	n := netfault.New(neverDying)
	n.SetRoundTrip(40 * time.Millisecond)
	n.Heal()
	c, _ := dialViaRelay(t, n, ln)
	c.Write([]byte("x"))
	if received, err := io.Copy(io.Discard, c); received != size {
		t.Fatalf("received %d bytes (error: %v), want %d", received, err, size)
	}

	if got, want := <-took, 300*time.Millisecond; got < want { // the whole transfer takes at least 640 ms
		t.Errorf("the server wrote its response in %v, want at least %v", got, want)
	}
}

func TestLossyLinkDelaysDataAndResetsConnections(t *testing.T) {
	t.Parallel()
	n := netfault.New(neverDying)
	n.SetRandom(func() float64 { return netfault.ResetChance + netfault.StallChance/2 })
	c := dialEchoServer(t, n)

	heal := n.Lossy(relay.Link{From: relay.Clients, To: "n"})
	took, err := roundTrip(c, harness.WaitTimeout)
	if err != nil {
		t.Errorf("round trip on a lossy link: %v", err)
	}
	if took < netfault.MinStall {
		t.Errorf("round trip on a lossy link took %v, want at least %v", took, netfault.MinStall)
	}
	heal()

	other := netfault.New(neverDying)
	other.SetRandom(func() float64 { return netfault.ResetChance / 2 })
	c = dialEchoServer(t, other)
	if _, err := roundTrip(c, harness.WaitTimeout); err != nil {
		t.Fatal(err)
	}

	other.Lossy(relay.Link{From: "n", To: relay.Clients})
	if _, err := roundTrip(c, harness.WaitTimeout); err == nil {
		t.Error("round trip succeeded on a lossy link that should have reset the connection")
	}
}

// A link that is severed twice stays blocked until both faults are healed, in either order.
func TestLinkStaysSeveredUntilAllFaultsHeal(t *testing.T) {
	t.Parallel()
	n := netfault.New(neverDying)
	c := dialEchoServer(t, n)

	healFirst := n.Sever(n.NodeLinks("n")...)
	healSecond := n.Sever(relay.Link{From: relay.Clients, To: "n"})
	healFirst()
	if _, err := roundTrip(c, 100*time.Millisecond); err == nil {
		t.Error("data was forwarded after healing only one of two faults")
	}

	healSecond()
	if err := c.SetDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, make([]byte, 4)); err != nil {
		t.Errorf("data sent during the partition did not arrive after it healed: %v", err)
	}

	n.Heal()
	healSecond() // has no effect after Heal
	if _, err := roundTrip(c, harness.WaitTimeout); err != nil {
		t.Error(err)
	}
}

func TestPartitionCanBeOneWay(t *testing.T) {
	t.Parallel()
	n := netfault.New(neverDying)
	c := dialEchoServer(t, n)

	for _, tc := range []struct {
		link    relay.Link
		blocked bool
	}{
		{relay.Link{From: netfault.Dialled(relay.Clients), To: "n"}, true},
		{relay.Link{From: netfault.Dialled("n"), To: relay.Clients}, false},
	} {
		heal := n.Sever(tc.link)
		if _, err := roundTrip(c, 100*time.Millisecond); (err != nil) != tc.blocked {
			t.Errorf("round trip after cutting link %v: error = %v, want an error: %t", tc.link, err, tc.blocked)
		}

		heal()
		if tc.blocked { // drain the data that was held back
			if err := c.SetDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(c, make([]byte, 4)); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// Data sent while a node is isolated is never delivered.
func TestDataForIsolatedNodeIsNeverDelivered(t *testing.T) {
	t.Parallel()
	n := netfault.New(neverDying)
	c := dialEchoServer(t, n)

	heal := n.Isolate("n")
	if _, err := roundTrip(c, 100*time.Millisecond); err == nil {
		t.Error("data was forwarded to an isolated node")
	}

	heal()
	if err := c.SetDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(c)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("connection is still open after the node's isolation ended, want it reset")
	}
	if len(b) > 0 {
		t.Errorf("client received %q after the node's isolation ended, want no data", b)
	}
}

// After Redirect, connections reach the new target, or are refused if there is none. Existing
// connections are closed.
func TestRelayCanBeRedirectedToAnotherServer(t *testing.T) {
	t.Parallel()
	n := netfault.New(neverDying)
	var listeners []net.Listener
	for _, greeting := range []string{"a", "b"} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { ln.Close() })
		go func() {
			for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
				_, _ = io.WriteString(c, greeting) // leave the connection open
			}
		}()
		listeners = append(listeners, ln)
	}
	first, addr := dialViaRelay(t, n, listeners[0])

	wantServer := func(want string) {
		t.Helper()
		harness.Eventually(t, "a connection to "+want, func() error {
			c, err := net.Dial("tcp", addr)
			if err != nil {
				if want == "" {
					return nil
				}
				return err
			}

			defer c.Close()
			b := make([]byte, 1)
			if _, err := io.ReadFull(c, b); err != nil {
				return err
			}
			if string(b) != want {
				return fmt.Errorf("reached server %q, want %q", b, want)
			}
			return nil
		})
	}

	// Wait until the relay is forwarding this connection, or Redirect won't reset it.
	if _, err := io.ReadFull(first, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	wantServer("a")

	heal := n.Redirect(addr, "other", listeners[1].Addr().String())
	wantServer("b")
	if err := first.SetDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(first); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("a connection to the old server is still open after the relay was redirected")
	}

	n.Redirect(addr, "other", "")
	wantServer("")
	heal()
	wantServer("a")
}
