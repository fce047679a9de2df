package pool

import (
	"crypto/rand"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/network/sock"
	"github.com/dengine/dengine/test/harness"
)

func TestConnectionIsLostOnlyIfNoOutageExplainsIt(t *testing.T) {
	t.Parallel()
	// Each character stands for one sweep. The counts follow Linux's backoff, which starts at 0.2 s.
	for name, tt := range map[string]struct{ retransmits, reachable, lost string }{
		"forgotten": {
			retransmits: "02334",
			reachable:   "yyyyy",
			lost:        "----x",
		},
		"outage of 8 s": {
			retransmits: "02334445555550",
			reachable:   "yy-------yyyyy",
			lost:        "--------------",
		},
		"retransmission just before the outage ends": {
			retransmits: "02334440",
			reachable:   "yy--yyyy",
			lost:        "--------",
		},
		"outage without backoff, because of ICMP errors": {
			retransmits: "014790",
			reachable:   "yyy-yy",
			lost:        "------",
		},
		"forgotten during an outage": {
			retransmits: "02334445",
			reachable:   "yy--yyyy",
			lost:        "-------x",
		},
		"forgotten after surviving an outage": {
			retransmits: "023344402334",
			reachable:   "yy---yyyyyyy",
			lost:        "-----------x",
		},
	} {
		var d lossDetector
		for i, digit := range tt.retransmits {
			got := d.observe(int(digit-'0'), tt.reachable[i] == 'y')
			if want := tt.lost[i] == 'x'; got != want {
				t.Errorf("%s: sweep %d: lost = %t, want %t", name, i, got, want)
			}
		}
	}
}

func TestLostConnectionIsResetAndIdleOnesAreClosed(t *testing.T) {
	t.Parallel()
	harness.RequirePacketLoss(t)
	p, ln := newListeningPool(t)
	lost, busy, idle := mustGet(t, p), mustGet(t, p), mustGet(t, p)
	p.Put(idle)

	// Drop the acknowledgements rather than the data, so that the backend sees how the connection ends.
	server := acceptPeer(t, ln, lost)
	stall(t, lost)
	harness.Until(t, "the connection is reset", func() bool { return p.ResetLost(true) == 1 })

	_ = server.SetDeadline(time.Now().Add(harness.WaitTimeout))
	if _, err := io.ReadAll(server); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("backend's read error = %v, want a reset", err)
	}
	if _, err := io.WriteString(idle, "request"); !errors.Is(err, net.ErrClosed) {
		t.Errorf("write to the idle connection: error = %v, want %v", err, net.ErrClosed)
	}
	if _, err := io.WriteString(busy, "request"); err != nil {
		t.Errorf("write to a healthy connection that is in use: %v", err)
	}
}

func TestOnlyOlderWorkingConnectionDelaysReset(t *testing.T) {
	t.Parallel()
	harness.RequirePacketLoss(t)

	t.Run("older", func(t *testing.T) {
		t.Parallel()
		if testing.Short() {
			t.Skip("the kernel takes half a minute to retransmit seven times")
		}
		p, _ := newListeningPool(t)
		working, stalled := mustGet(t, p), mustGet(t, p)
		working.opened = working.opened.Add(-time.Minute)
		stall(t, stalled)

		// One more retransmission can fall between our count and the sweep's.
		if got := retransmitsUntilReset(t, p, stalled, working); got < maxCongestedRetransmits-1 {
			t.Errorf("reset after %d retransmissions, want %d", got, maxCongestedRetransmits)
		}
	})

	t.Run("newer", func(t *testing.T) {
		t.Parallel()
		p, _ := newListeningPool(t)
		stalled := mustGet(t, p)
		stall(t, stalled)
		working := mustGet(t, p)

		if got := retransmitsUntilReset(t, p, stalled, working); got >= maxCongestedRetransmits-1 {
			t.Errorf("reset after %d retransmissions, want %d", got, maxRetransmits)
		}
	})
}

// Data that the local firewall drops stays unsent, as it does behind a full window. Filling the
// window doesn't need root.
func TestConnectionWithUnsentDataIsLostOnlyIfProbesGoUnanswered(t *testing.T) {
	t.Parallel()
	harness.RequirePacketLoss(t)
	p, _ := newListeningPool(t)
	lost, slow := mustGet(t, p), mustGet(t, p)
	slow.opened = time.Now().Add(time.Hour) // don't let it delay the reset

	for _, conn := range []*Conn{slow, lost} {
		socket := conn.Conn.Conn
		_ = socket.SetWriteDeadline(time.Now().Add(500 * time.Millisecond))
		_, _ = io.Copy(socket, rand.Reader) // until the deadline, because the backend doesn't read
	}
	harness.DropPackets(t, lost.Conn.Conn)

	harness.Until(t, "a connection is reset", func() bool { return p.ResetLost(true) > 0 })
	if sock.IsClosed(slow.Conn.Conn) {
		t.Error("reset the connection to a backend that is only slow to read")
	}
}

// newListeningPool returns a pool of up to three connections, and the listener that they lead to.
func newListeningPool(t *testing.T) (*Pool, net.Listener) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })

	p := newTestPool(ln.Addr().String(), testLimits(3))
	t.Cleanup(func() { p.Abort() })
	return p, ln
}

// stall sends data that is never acknowledged, and waits for the first retransmission.
func stall(t *testing.T, conn *Conn) {
	t.Helper()
	harness.DropPackets(t, conn.Conn.Conn)
	if _, err := io.WriteString(conn, "request"); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "the data is retransmitted", func() bool { return sock.Retransmits(conn.Conn.Conn) > 0 })
}

// retransmitsUntilReset keeps sending on working until stalled is reset, and returns the last count
// of stalled's retransmissions.
func retransmitsUntilReset(t *testing.T, p *Pool, stalled, working *Conn) (retransmits int) {
	t.Helper()
	harness.Until(t, "the connection is reset", func() bool {
		if _, err := io.WriteString(working, "x"); err != nil {
			t.Fatal(err)
		}
		retransmits = sock.Retransmits(stalled.Conn.Conn)
		return p.ResetLost(true) > 0
	})
	return retransmits
}

// acceptPeer returns the other end of conn. It need not be the first in the queue, because the pool
// races a second dial against a slow one.
func acceptPeer(t *testing.T, ln net.Listener, conn net.Conn) net.Conn {
	t.Helper()
	for {
		c, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		if c.RemoteAddr().String() == conn.LocalAddr().String() {
			return c
		}
	}
}
