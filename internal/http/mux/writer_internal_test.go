package mux

import (
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// busyConn simulates a busy mux. Each write takes a second and queues another frame.
type busyConn struct {
	net.Conn
	out       *writer
	remaining int // number of frames still to be queued
}

func (c *busyConn) SetWriteDeadline(time.Time) error { return nil }

func (c *busyConn) Write(p []byte) (int, error) {
	time.Sleep(time.Second)
	if c.remaining > 0 {
		c.remaining--
		c.out.enqueue(1, []byte("another request"))
	}
	return len(p), nil
}

func TestSendReturnsPromptlyOnBusyConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		conn := &busyConn{remaining: 100}
		conn.out = newWriter(conn, time.Minute)
		call := &Call{client: &Client{out: conn.out}}

		start := time.Now()
		call.Send([]byte("request"))
		if took, limit := time.Since(start), maxCallerRounds*time.Second; took > limit {
			t.Errorf("Send took %v on a busy connection, want at most %v", took, limit)
		}

		time.Sleep(time.Hour)
		conn.out.mu.Lock()
		defer conn.out.mu.Unlock()
		if conn.remaining > 0 {
			t.Errorf("the writer stopped with %d frames left to send, want 0", conn.remaining)
		}
		if n := len(conn.out.queue); n > 0 {
			t.Errorf("%d bytes are still in the send queue after an hour, want 0", n)
		}
	})
}
