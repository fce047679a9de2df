package lb_test

import (
	"bufio"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
)

// stopForSuccessor starts a handover and waits for the drain to begin. Use a drain timeout longer
// than the test unless the test expects it to expire.
func (bal *testBalancer) stopForSuccessor(t *testing.T) {
	t.Helper()
	bal.ExpectSuccessor()
	bal.stop()
	eventually(t, "the drain to start", func() bool { return bal.Status().Draining })
}

// serveUpgrades is a backend handler that accepts every upgrade. It responds to other requests once
// it has read their body.
func serveUpgrades(c net.Conn, r *bufio.Reader) {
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
func TestNewClientsAreServedDuringGracefulRestart(t *testing.T) {
	t.Parallel()
	bal := startServiceBalancer(t, rawBackend(t, serveUpgrades), func(cfg *lb.Config) { cfg.DrainTimeout = 3 * waitTimeout })
	tunnel := dial(t, bal.Addr())
	write(t, tunnel, "GET / HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")
	mustRead(t, bufio.NewReader(tunnel), "HTTP/1.1 101")
	upload := dial(t, bal.Addr())
	write(t, upload, "PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\na")
	eventually(t, "both requests to arrive", func() bool { return bal.Status().Requests.InFlight == 2 })

	bal.stopForSuccessor(t)
	for range 20 {
		if r := do(t, client(t), "GET", bal.url("/"), ""); r.status != 200 {
			t.Fatalf("new connection during the drain: got %+v, want status 200", r)
		}
	}

	write(t, upload, "b")
	if r := readResponse(t, bufio.NewReader(upload), "PUT"); r.status != 200 {
		t.Errorf("upload during a graceful restart: got %+v, want status 200", r)
	}
	bal.waitForExit(t)
	if bal.err != nil {
		t.Errorf("Run() = %v, want nil", bal.err)
	}
}

// A request that never completes is aborted when the drain timeout expires.
func TestGracefulRestartAbortsRequestsAfterDrainTimeout(t *testing.T) {
	t.Parallel()
	bal := startServiceBalancer(t, rawBackend(t, serveUpgrades), func(cfg *lb.Config) { cfg.DrainTimeout = 50 * time.Millisecond })
	write(t, dial(t, bal.Addr()), "PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\na")
	eventually(t, "the upload to start", func() bool { return bal.Status().Requests.InFlight == 1 })

	bal.stopForSuccessor(t)
	bal.waitForExit(t)
	if !errors.Is(bal.err, lb.ErrDrain) {
		t.Errorf("Run() = %v, want ErrDrain", bal.err)
	}
}

// In TCP mode, both ports keep accepting connections as long as an older connection is open.
func TestNewTCPClientsAreServedDuringGracefulRestart(t *testing.T) {
	t.Parallel()
	var replicas string
	bal := startTCP(t, func(cfg *lb.Config) {
		cfg.DrainTimeout = 3 * waitTimeout
		replicas = cfg.ListenReplicas
	}, startDB(t, "a", 200, 503))
	old := connect(t, bal.Addr())
	if got := old.query(); got != "a" {
		t.Fatalf("query before the restart was answered by %q, want database \"a\"", got)
	}

	bal.stopForSuccessor(t)
	for range 10 {
		for _, addr := range []string{bal.Addr(), replicas} {
			s := connect(t, addr)
			if got := s.query(); got != "a" {
				t.Fatalf("query to %s during the drain was answered by %q, want database \"a\"", addr, got)
			}
			_ = s.Close()
		}
	}

	_ = old.Close()
	bal.waitForExit(t)
}

// A write that is fully received just before the ports close is allowed to exceed
// shortRequestTimeout, because aborting it would leave its outcome unknown.
func TestGracefulRestartLetsSlowWriteFinish(t *testing.T) {
	t.Parallel()
	const backendTime = 1500 * time.Millisecond
	var arrived atomic.Int64
	slow := func(c net.Conn, r *bufio.Reader) {
		req, _, err := readRequest(r)
		if err != nil {
			return
		}
		arrived.Add(1)
		if req.URL.Path == "/last" {
			<-t.Context().Done()
			return
		}
		<-time.After(backendTime)
		_, _ = io.WriteString(c, okResponse)
	}
	bal := startServiceBalancer(t, rawBackend(t, slow), func(cfg *lb.Config) {
		cfg.DrainTimeout = 10 * time.Millisecond
		lb.Tune(cfg).SlowWriteTimeout *= 10 // leave a margin for slow machines
	})

	do(t, client(t), "POST", "http://"+bal.AdminAddr()+"/drain", "") // start draining but leave the ports open
	c := dial(t, bal.Addr())
	write(t, c, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\na")

	// The very last response has only handoverResponseGrace to be sent, which a busy machine can miss.
	write(t, dial(t, bal.Addr()), "POST /last HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\na")
	eventually(t, "both writes to reach the backend", func() bool { return arrived.Load() == 2 })

	bal.stopForSuccessor(t)
	if r := readResponse(t, bufio.NewReader(c), "POST"); r.status != 200 {
		t.Errorf("slow write during a graceful restart: got %+v, want status 200", r)
	}
}
