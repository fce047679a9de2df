package peer

import (
	"errors"
	"net"
	"testing"
	"time"
)

// If a response arrives just before the port closes a stalled connection, raft pools the connection
// and may use it for a vote much later. That request did not stall, so it must fail with an error
// that allows a retry.
func TestStalledConnectionCannotBeReused(t *testing.T) {
	t.Parallel()
	a := openPort(t, "a", "1")
	b := openPort(t, "b", "1", func(c *Config) { c.Timeout = time.Hour }) // we call tick manually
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
		t.Fatalf("the timeout check found %d stalled connections, want 1", len(stalled))
	}
	c.EndWait()
	c.raw.Close()

	if _, err := c.Write([]byte{0}); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Write on a connection that was closed for stalling: error = %v, want %v", err, net.ErrClosed)
	}
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Read on a connection that was closed for stalling: error = %v, want %v", err, net.ErrClosed)
	}
}
