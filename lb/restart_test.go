package lb_test

import (
	"bufio"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
)

// stopForSuccessor starts a handover and waits for the drain to begin. Use a drain timeout longer
// than the test unless the test expects it to expire.
func (p *proxy) stopForSuccessor(t *testing.T) {
	t.Helper()
	p.ExpectSuccessor()
	p.stop()
	eventually(t, "the drain to start", func() bool { return p.Status().Draining })
}

// serveUpgrades is a backend handler that accepts every upgrade. It responds to other requests once
// it has read their body.
func upgrading(c net.Conn, r *bufio.Reader) {
	for {
		req, _, err := readRequest(r)
		if err != nil {
			return
		}
		response := okResponse
		if req.Header.Get("Upgrade") != "" {
			response = "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"
		}
		_, _ = io.WriteString(c, response) // on error, the next read fails too
	}
}

// During a handover, the balancer keeps serving new connections while it waits for an upload to
// finish. Tunnels do not delay shutdown.
func TestHandOverServesNewConnections(t *testing.T) {
	t.Parallel()
	p := startBefore(t, rawBackend(t, upgrading), func(cfg *lb.Config) { cfg.DrainTimeout = 3 * deadline })
	tunnel := dial(t, p.Addr())
	write(t, tunnel, "GET / HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")
	expect(t, bufio.NewReader(tunnel), "HTTP/1.1 101")
	upload := dial(t, p.Addr())
	write(t, upload, "PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\na")
	eventually(t, "both requests to arrive", func() bool { return p.Status().Requests.InFlight == 2 })

	p.stopForSuccessor(t)
	for range 20 {
		if r := do(t, client(t), "GET", p.url("/"), ""); r.status != 200 {
			t.Fatalf("new connection during the drain: got %+v, want 200", r)
		}
	}

	write(t, upload, "b")
	if r := readResponse(t, bufio.NewReader(upload), "PUT"); r.status != 200 {
		t.Errorf("upload: got %+v, want 200", r)
	}
	p.ended(t)
	if p.err != nil {
		t.Errorf("Run() = %v, want nil", p.err)
	}
}

// A request that never completes is aborted when the drain timeout expires.
func TestHandOverEndsAtTheDrainTimeout(t *testing.T) {
	t.Parallel()
	p := startBefore(t, rawBackend(t, upgrading), func(cfg *lb.Config) { cfg.DrainTimeout = 50 * time.Millisecond })
	write(t, dial(t, p.Addr()), "PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\na")
	eventually(t, "the upload to start", func() bool { return p.Status().Requests.InFlight == 1 })

	p.stopForSuccessor(t)
	p.ended(t)
	if !errors.Is(p.err, lb.ErrDrain) {
		t.Errorf("Run() = %v, want ErrDrain", p.err)
	}
}

// In TCP mode, both ports keep accepting connections as long as an older connection is open.
func TestHandOverServesNewTCPConnections(t *testing.T) {
	t.Parallel()
	var replicas string
	p := startTCP(t, func(cfg *lb.Config) {
		cfg.DrainTimeout = 3 * deadline
		replicas = cfg.ListenReplicas
	}, newDatabase(t, "a", 200, 503))
	old := connect(t, p.Addr())
	if got := old.ask(); got != "a" {
		t.Fatalf("response = %q, want a", got)
	}

	p.stopForSuccessor(t)
	for range 10 {
		for _, addr := range []string{p.Addr(), replicas} {
			s := connect(t, addr)
			if got := s.ask(); got != "a" {
				t.Fatalf("new connection to %s during the drain: response = %q, want a", addr, got)
			}
			_ = s.Close()
		}
	}

	_ = old.Close()
	p.ended(t)
}

// A write that is fully received just before the ports close is allowed to exceed
// shortRequestTimeout, because aborting it would leave its outcome unknown.
func TestHandOverFinishesASlowWrite(t *testing.T) {
	t.Parallel()
	const backendTime = 1500 * time.Millisecond
	slow := func(c net.Conn, r *bufio.Reader) {
		if _, _, err := readRequest(r); err == nil {
			<-time.After(backendTime)
			_, _ = io.WriteString(c, okResponse)
		}
	}
	p := startBefore(t, rawBackend(t, slow), func(cfg *lb.Config) { cfg.DrainTimeout = 10 * time.Millisecond })

	do(t, client(t), "POST", "http://"+p.AdminAddr()+"/drain", "") // start draining but leave the ports open
	c := dial(t, p.Addr())
	write(t, c, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\na")
	eventually(t, "the write to arrive", func() bool { return p.Status().Requests.InFlight == 1 })

	p.stopForSuccessor(t)
	if r := readResponse(t, bufio.NewReader(c), "POST"); r.status != 200 {
		t.Errorf("write: got %+v, want 200", r)
	}
}
