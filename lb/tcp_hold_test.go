package lb_test

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
)

// holdMany opens n connections that send a command, and waits until all of them are held.
func holdMany(t *testing.T, bal *testBalancer, n int) []dbSession {
	t.Helper()
	sessions := make([]dbSession, n)
	for i := range sessions {
		sessions[i] = connect(t, bal.Addr())
		write(t, sessions[i], "?\n")
	}
	bal.waitForHeldTotal(t, uint64(n))
	return sessions
}

func (s dbSession) readLine() string {
	line, _ := s.r.ReadString('\n') // on error, the caller sees the wrong line
	return line
}

func TestTCPProxyServesAllHeldConnectionsOnceThereIsAPrimary(t *testing.T) {
	t.Parallel()
	a := startDB(t, "a", 503, 200)
	var replicas string
	bal := startTCP(t, func(cfg *lb.Config) { replicas = cfg.ListenReplicas }, a)
	bal.waitForView(t, 1, "")
	sessions := holdMany(t, bal, 100)

	// Connections that are held for the primary are not in the way of the other port.
	wantEqual(t, "replica", connect(t, replicas).query(), "a")

	a.setHealth(200, 503)
	for _, s := range sessions {
		wantEqual(t, "response", s.readLine(), "a\n")
	}
}

func TestTCPProxyTimesOutEveryHeldConnection(t *testing.T) {
	t.Parallel()
	bal := startTCP(t, func(cfg *lb.Config) { cfg.HoldTimeout = time.Second }, startDB(t, "a", 503, 200))
	for _, s := range holdMany(t, bal, 20) {
		wantEqual(t, "response", s.readAll(), "")
	}

	eventually(t, "the connections to be counted", func() bool {
		return strings.Contains(do(t, client(t), "GET", "http://"+bal.AdminAddr()+"/metrics", "").body, `reason="no_backend"} 20`)
	})
}

// Without a queue, every held connection would dial ten times a second.
func TestHeldTCPConnectionsDoNotAllRedial(t *testing.T) {
	t.Parallel()
	a := startDB(t, "a", 200, 503)
	a.addr = harness.FreePorts(t, 1)[0]
	bal := startTCP(t, func(cfg *lb.Config) { cfg.Checks.Interval = 100 * time.Millisecond }, a)
	eventually(t, "a primary", func() bool { return bal.Status().Leader == "a" })

	const held = 200
	holdMany(t, bal, held)
	dials := func() uint64 { return bal.Status().Backends[0].Requests }
	before, start := dials(), time.Now()
	eventually(t, "a second of retries", func() bool { return time.Since(start) > time.Second && dials() > before })

	perRound := float64(dials()-before) / (10 * time.Since(start).Seconds())
	if perRound > held/2 {
		t.Errorf("%d held connections made %.0f dials in each 0.1 s, want far fewer", held, perRound)
	}
}

// A connection that is not first in line does not look for a backend, but it must still notice a failover.
func TestTCPProxyDropsQueuedHalfClosedClientWhenPrimaryIsLost(t *testing.T) {
	t.Parallel()
	a := startDB(t, "a", 200, 503)
	var gate acceptGate
	bal, _ := startFullTCP(t, &gate, a)
	holdMany(t, bal, 1)

	s := gate.sendAndHalfClose(t, bal.Addr())
	bal.waitForHeldTotal(t, 2)
	a.setHealth(503, 200)

	eventually(t, "the client to count as gone", func() bool {
		return strings.Contains(do(t, client(t), "GET", "http://"+bal.AdminAddr()+"/metrics", "").body, `{backend="",reason="client"} 1`)
	})
	wantEqual(t, "response", s.readAll(), "")
}
