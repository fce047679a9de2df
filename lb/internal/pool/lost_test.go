package pool

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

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
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	p := newTestPool(ln.Addr().String(), testLimits(3))
	lost, busy, idle := mustGet(t, p), mustGet(t, p), mustGet(t, p)
	defer p.Abort()
	p.Put(idle)

	// Drop the acknowledgements rather than the data, so that the backend sees how the connection ends.
	server := acceptPeer(t, ln, lost)
	harness.DropPackets(t, lost.Conn.Conn)
	if _, err := io.WriteString(lost, "request"); err != nil {
		t.Fatal(err)
	}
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
