package sock

import (
	"net"
	"testing"
)

// A send happens before the receive of its data, also for the race detector. This holds if both
// ends use this package, and if one end is a connection of package net.
func TestSendHappensBeforeReceive(t *testing.T) {
	t.Parallel()
	for name, ends := range map[string]func(ours *Conn, theirs net.Conn) (from, to net.Conn){
		"to net":   func(ours *Conn, theirs net.Conn) (from, to net.Conn) { return ours, theirs },
		"from net": func(ours *Conn, theirs net.Conn) (from, to net.Conn) { return theirs, ours },
		"both":     func(ours *Conn, theirs net.Conn) (from, to net.Conn) { return ours, New(theirs) },
	} {
		t.Run(name, func(t *testing.T) {
			from, to := ends(pair(t))
			var shared int
			go func() {
				shared = 1
				_, _ = from.Write([]byte("x"))
			}()
			if _, err := to.Read(make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			if shared != 1 {
				t.Error("the receiver does not see what the sender wrote before")
			}
		})
	}
}
