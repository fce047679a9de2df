package sock

import (
	"net"
	"testing"
)

// The race detector must see that a send happens before the matching receive, whether one or both
// ends use this package.
func TestRaceDetectorSeesThatSendHappensBeforeReceive(t *testing.T) {
	t.Parallel()
	for name, ends := range map[string]func(ours *Conn, theirs net.Conn) (from, to net.Conn){
		"to net":   func(ours *Conn, theirs net.Conn) (from, to net.Conn) { return ours, theirs },
		"from net": func(ours *Conn, theirs net.Conn) (from, to net.Conn) { return theirs, ours },
		"both":     func(ours *Conn, theirs net.Conn) (from, to net.Conn) { return ours, New(theirs) },
	} {
		t.Run(name, func(t *testing.T) {
			from, to := ends(connPair(t))
			var shared int
			go func() {
				shared = 1
				_, _ = from.Write([]byte("x"))
			}()

			if _, err := to.Read(make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			if shared != 1 {
				t.Errorf("shared variable = %d after receiving, want the sender's value, 1", shared)
			}
		})
	}
}
