package sock

import (
	"errors"
	"os"
)

// Await calls ready now, and again whenever the peer may have sent data or closed the connection, until it
// returns true or the read deadline passes. Unlike a Read, this needs no buffer while it waits. ready runs in
// non-blocking mode, as in Poll, and must return false only if it has left nothing of interest unread.
//
// If c is not a TCP connection, the reads in ready block instead.
func (c *Conn) Await(ready func() bool) error {
	if c.socket == nil {
		for !ready() {
		}
		return nil
	}

	c.polling = true
	defer func() { c.polling = false }()
	for {
		err := c.socket.raw.Read(func(uintptr) bool { return ready() })
		if err == nil || !c.readDeadline.rearm(err) {
			return err
		}
	}
}

// OnPeerClosed calls closed from another goroutine if the peer closes or half-closes a TCP connection. That
// goroutine counts as the reader, although it consumes nothing, until stop returns. stop clears the deadlines.
func (c *Conn) OnPeerClosed(closed func()) (stop func()) {
	if c.socket == nil {
		return func() {}
	}

	c.ClearDeadlines()
	done := make(chan struct{})
	go func() {
		defer close(done)
		err := c.socket.raw.Read(func(uintptr) bool { return c.PeerClosed() })
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			closed()
		}
	}()

	return func() {
		_ = c.Conn.SetReadDeadline(longAgo) // fails only if the connection is closed, which has the same effect
		<-done
		c.ClearDeadlines()
	}
}
