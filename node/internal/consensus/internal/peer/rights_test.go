package peer

import (
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// TestRightsAtTheRaftPort in package node tries the table of DESIGN.md, so no message may be
// missing there.
func TestEveryMessageIsDocumented(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	for message := range rights {
		if !strings.Contains(string(text), "\n| `"+message+"` |") {
			t.Errorf("the table in DESIGN.md has no row for %q", message)
		}
	}
}

// pair returns two ports that run raft, and know each other's addresses.
func pair(t *testing.T) (a, b *Port) {
	a = openPort(t, "a", "1")
	b = openPort(t, "b", "2")
	at := map[string][]string{"a": {a.Addr().String()}, "b": {b.Addr().String()}}
	for _, p := range []*Port{a, b} {
		p.Node.(*fakeNode).at = at
		startRaft(p, testHandlers())
		p.OpenRaft()
	}
	return a, b
}

func (f *fakeNode) remove(member string) { f.removed.Store(member, true) }

// checkEnded checks that the other side closes a connection without a response.
func checkEnded(t *testing.T, c net.Conn) {
	t.Helper()
	defer c.Close()
	_ = c.SetReadDeadline(time.Now().Add(harness.Patience)) // fails if c is closed already
	if n, err := io.Copy(io.Discard, c); n > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("read %d bytes with error %v, want the end of the connection", n, err)
	}
}

func TestRemovalEndsConnections(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(a, b *Port, c net.Conn){
		"at the acceptor": func(a, _ *Port, _ net.Conn) {
			a.Node.(*fakeNode).remove("b")
			a.Recheck()
		},
		"at the caller": func(_, b *Port, _ net.Conn) {
			b.Node.(*fakeNode).remove("a")
			b.Recheck()
		},
		"at the next message": func(a, _ *Port, c net.Conn) {
			a.Node.(*fakeNode).remove("b")
			_, _ = c.Write(make([]byte, requestBytes))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := pair(t)
			c, err := b.Connect(t.Context(), StreamTerm, "a")
			if err == nil {
				_, err = c.Write(make([]byte, requestBytes))
			}
			if err == nil {
				_, err = io.ReadFull(c, make([]byte, responseBytes))
			}
			if err != nil {
				t.Fatal(err)
			}
			remove(a, b, c)
			checkEnded(t, c)
		})
	}
}

// A removed node may open a connection for requests, but cannot turn it into a stream of another
// kind.
func TestSpareConnectionGivesNoRights(t *testing.T) {
	t.Parallel()
	a, b := pair(t)
	a.Node.(*fakeNode).remove("b")
	if !b.Refill(t.Context(), []string{"a"}, harness.Patience) {
		t.Fatal("no spare connection")
	}
	c, err := b.Connect(t.Context(), StreamTerm, "a")
	if err != nil {
		t.Fatal(err)
	}
	_, _ = c.Write(make([]byte, requestBytes)) // fails if the connection has ended already
	checkEnded(t, c)
}

// RPCs and raft need no new connection, and a request leaves its connection for the next one.
func TestSpareConnectionsAreUsed(t *testing.T) {
	t.Parallel()
	a, b := pair(t)
	if !b.Refill(t.Context(), []string{"a"}, harness.Patience) {
		t.Fatal("no spare connection")
	}
	a.ln.Close()
	for range 2 * wantedSpares {
		if name, err := nameRPC.Call(t.Context(), b, "a", struct{}{}); name != "b" || err != nil {
			t.Fatalf("response = %q with error %v, want b", name, err)
		}
	}
	dialled, err := b.Dial("a", harness.Patience)
	if err != nil {
		t.Fatal(err)
	}
	defer dialled.Close()
	accepted, err := a.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	if !a.HasRaftStreamsOf(Process{"b", "2"}) {
		t.Error("the connection does not count as one for raft")
	}
}
