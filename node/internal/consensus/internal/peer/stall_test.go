package peer

import (
	"errors"
	"net"
	"testing"
	"time"
)

// The response may arrive just before the port closes a stalled connection. raft then keeps the connection
// in its pool, and may use it for a vote much later. That request has not stalled, and must be repeated.
func TestNextUserOfAStalledConnection(t *testing.T) {
	t.Parallel()
	a := openPort(t, "a", "1")
	b := openPort(t, "b", "1", func(c *Config) { c.Timeout = time.Hour }) // the test counts the ticks
	c, err := b.connectTo(t.Context(), StreamLiveness, "a", a.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.BeginWait()
	var stalled []*Outbound
	for range ticksPerTimeout {
		_, stalled = b.tick()
	}
	if len(stalled) != 1 {
		t.Fatalf("%d connections have stalled, want 1", len(stalled))
	}
	c.EndWait()
	c.raw.Close()

	if _, err := c.Write([]byte{0}); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the next write ended with %v, want %v", err, net.ErrClosed)
	}
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the next read ended with %v, want %v", err, net.ErrClosed)
	}
}
