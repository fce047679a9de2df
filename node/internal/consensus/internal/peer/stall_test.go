package peer

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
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

// On a slow link, what the kernel accepts in one go can take many seconds to arrive.
func TestLargeMessageExtendsWaitForResponse(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	conn, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	theirs, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer theirs.Close()

	message := make([]byte, 16<<20) // more than the kernel takes at once
	rand.Read(message)
	received := make(chan []byte)
	go func() {
		b, _ := io.ReadAll(theirs) // an error shows as missing data
		received <- b
	}()

	c := &Outbound{Conn: conn}
	if n, err := c.Write(message); n != len(message) || err != nil {
		t.Errorf("Write = %d, %v; want %d, nil", n, err, len(message))
	}
	conn.Close()

	if got := <-received; !bytes.Equal(got, message) {
		t.Errorf("the member received %d bytes that differ from the message", len(got))
	}
	if got, want := int(c.progress.buffered.Load()), len(message)/chunkBytes; got < want {
		t.Errorf("%d chunks count as in transit, want at least %d", got, want)
	}
}
