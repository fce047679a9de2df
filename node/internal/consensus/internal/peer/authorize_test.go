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

// Every message must appear in the table in docs/internals/consensus.md, because that table drives
// TestRaftPortEnforcesDocumentedPermissions.
func TestDesignDocListsEveryPeerMessageType(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../../../../docs/internals/consensus.md")
	if err != nil {
		t.Fatal(err)
	}

	_, section, _ := strings.Cut(string(text), "\n## The Raft port\n")
	for message := range permissions {
		if !strings.Contains(section, "\n| `"+message+"` |") {
			t.Errorf("the table in docs/internals/consensus.md has no row for %q", message)
		}
	}
}

// openPortPair returns two ports that are ready for raft and know each other's addresses.
func openPortPair(t *testing.T) (a, b *Port) {
	t.Helper()
	a = openPort(t, "a", "1")
	b = openPort(t, "b", "2")
	addrs := map[string][]string{"a": {a.Addr().String()}, "b": {b.Addr().String()}}
	for _, p := range []*Port{a, b} {
		p.Node.(*fakeNode).addrs = addrs
		startRaft(p, testHandlers())
		p.OpenRaft()
	}
	return a, b
}

func (f *fakeNode) remove(member string) { f.removed.Store(member, true) }

// wantClosed checks that c is closed without the peer sending anything.
func wantClosed(t *testing.T, c net.Conn) {
	t.Helper()
	defer c.Close()
	_ = c.SetReadDeadline(time.Now().Add(harness.WaitTimeout)) // fails if c is already closed

	n, err := io.Copy(io.Discard, c)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("timed out waiting for the connection to close")
	}
	if n > 0 {
		t.Errorf("read %d bytes while waiting for the connection to close, want 0", n)
	}
}

func TestRemovingMemberClosesItsConnections(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(a, b *Port, c net.Conn){
		"closed by the acceptor": func(a, _ *Port, _ net.Conn) {
			a.Node.(*fakeNode).remove("b")
			a.Recheck()
		},
		"closed by the caller": func(_, b *Port, _ net.Conn) {
			b.Node.(*fakeNode).remove("a")
			b.Recheck()
		},
		"closed on the next message": func(a, _ *Port, c net.Conn) {
			a.Node.(*fakeNode).remove("b")
			_, _ = c.Write(make([]byte, requestBytes))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := openPortPair(t)
			c, err := b.Connect(t.Context(), StreamTerm, "a")
			if err != nil {
				t.Fatalf("Connect: %v", err)
			}
			if _, err := c.Write(make([]byte, requestBytes)); err != nil {
				t.Fatalf("sending a request: %v", err)
			}
			if _, err := io.ReadFull(c, make([]byte, responseBytes)); err != nil {
				t.Fatalf("reading the response: %v", err)
			}

			remove(a, b, c)
			wantClosed(t, c)
		})
	}
}

// A removed node is allowed to open an RPC connection, but must not be able to switch it to another
// stream kind.
func TestRemovedNodeCannotSwitchConnectionType(t *testing.T) {
	t.Parallel()
	a, b := openPortPair(t)
	a.Node.(*fakeNode).remove("b")
	if !b.Refill(t.Context(), []string{"a"}, harness.WaitTimeout) {
		t.Fatal("Refill failed to open a spare connection")
	}

	c, err := b.Connect(t.Context(), StreamTerm, "a")
	if err != nil {
		t.Fatal(err)
	}
	_, _ = c.Write(make([]byte, requestBytes)) // fails if the connection is already closed
	wantClosed(t, c)
}

// RPCs and raft should use spare connections instead of dialling, and each RPC should return its
// connection to the pool.
func TestIdlePeerConnectionsAreReused(t *testing.T) {
	t.Parallel()
	a, b := openPortPair(t)
	if !b.Refill(t.Context(), []string{"a"}, harness.WaitTimeout) {
		t.Fatal("Refill failed to open a spare connection")
	}

	// Close the listener so that any new dial fails.
	a.ln.Close()
	for range 2 * targetSpares {
		name, err := nameRPC.Call(t.Context(), b, "a", struct{}{})
		if err != nil {
			t.Fatalf("RPC over a spare connection: %v", err)
		}
		if name != "b" {
			t.Fatalf("RPC response = %q, want %q", name, "b")
		}
	}

	dialled, err := b.Dial("a", harness.WaitTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer dialled.Close()
	accepted, err := a.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()

	if !a.HasRaftStreamsFrom(Process{"b", "2"}) {
		t.Error("HasRaftStreamsFrom = false after the peer reused an idle connection for Raft, want true")
	}
}
