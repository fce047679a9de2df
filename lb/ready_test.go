package lb_test

import (
	"encoding/json"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
)

func (bal *testBalancer) readyz(t testing.TB) response {
	t.Helper()
	return do(t, client(t), "GET", "http://"+bal.AdminAddr()+"/readyz", "")
}

// waitUntilReady waits until /readyz passes.
func (bal *testBalancer) waitUntilReady(t testing.TB) {
	t.Helper()
	eventually(t, "the balancer to be ready", func() bool { return bal.Problem() == "" })
}

// waitUntilNotReady waits until /readyz fails for the given reason.
func (bal *testBalancer) waitUntilNotReady(t testing.TB, reason string) {
	t.Helper()
	eventually(t, "/readyz to report: "+reason, func() bool { return strings.Contains(bal.Problem(), reason) })
	if resp := bal.readyz(t); resp.status != http.StatusServiceUnavailable || resp.code() != "not_ready" {
		t.Errorf("/readyz: got %+v, want status 503 not_ready", resp)
	}
}

// The balancer becomes ready once it has seen a leader. From then on, /readyz fails only if an
// outage lasts longer than a normal failover.
func TestBalancerStaysReadyDuringFailover(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	bal := startBalancer(t, config(nodes...))
	bal.waitForView(t, 3, "")
	if resp := bal.readyz(t); resp.status != http.StatusServiceUnavailable {
		t.Errorf("/readyz before the first leader: got %+v, want status 503", resp)
	}

	nodes[0].becomeLeader(2)
	bal.waitForView(t, 3, "n1")
	bal.waitUntilReady(t)

	lost := time.Now()
	nodes[0].becomeFollower(3)
	bal.waitUntilNotReady(t, "no leader")
	if took := time.Since(lost); took < 2*time.Second {
		t.Errorf("/readyz began to fail %v after the leader was lost, want at least 2s", took)
	}
}

// The balancer should detect blocked HTTP ports, and their recovery, without any client traffic.
func TestReadinessFailsWhileBackendPortsAreBlocked(t *testing.T) {
	t.Parallel()
	for reason, blocked := range map[string]int{"no backend can serve reads": 3, "the leader cannot serve writes": 1} {
		t.Run(reason, func(t *testing.T) {
			t.Parallel()
			nodes := startNodes(t)
			nodes[0].becomeLeader(2)
			cfg := config(nodes...)
			cfg.HoldTimeout = 100 * time.Millisecond
			bal := startBalancer(t, cfg)
			bal.waitForView(t, 3, "n1")

			for _, n := range nodes[:blocked] {
				n.blocked.Store(true)
			}
			bal.waitUntilNotReady(t, reason)
			wantState(t, bal.backend("n1"), "down", "client port")
			metrics := do(t, client(t), "GET", "http://"+bal.AdminAddr()+"/metrics", "").body
			if line := regexp.MustCompile(`dengine_lb_backend_(up|leader)\{.*"n1"\} 1`).FindString(metrics); line != "" {
				t.Errorf("/metrics contains %s, want the value 0 while the node is unreachable", line)
			}

			for _, n := range nodes {
				n.blocked.Store(false)
			}
			eventually(t, "the balancer to be ready again", func() bool { return bal.Problem() == "" })
		})
	}
}

// For other services, one failed dial is enough to start checking the client port.
func TestReadinessFailsWhileBackendRefusesConnections(t *testing.T) {
	t.Parallel()
	for name, isTCP := range map[string]bool{"http": false, "tcp": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr := harness.FreePorts(t, 1)[0]
			cfg := serviceConfig(t, addr)
			cfg.TCP = isTCP
			cfg.HoldTimeout = 100 * time.Millisecond
			ln, err := net.Listen("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			bal := startBalancer(t, cfg)
			bal.waitUntilReady(t)

			_ = ln.Close()
			sendRaw(t, bal.Addr(), "GET / HTTP/1.0\r\n\r\n")
			bal.waitUntilNotReady(t, "the client port is not responding")

			ln, err = net.Listen("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			defer ln.Close()
			eventually(t, "the balancer to be ready again", func() bool { return bal.Problem() == "" })
		})
	}
}

func TestReadinessFailsUntilBackendHTTPPortResponds(t *testing.T) {
	t.Parallel()
	leader := startNode(t, "n1")
	leader.becomeLeader(2)
	leader.http = blackholePort(t)

	for name, cfg := range map[string]lb.Config{"node": config(leader), "another service": serviceConfig(t, blackholePort(t))} {
		bal := startBalancer(t, cfg)
		bal.waitForReaders(t, 1)
		if got := bal.readyz(t).status; got != http.StatusServiceUnavailable {
			t.Errorf("%s: /readyz returned %d while the backend is unreachable, want 503", name, got)
		}
	}
}

func TestReadinessFailsUntilBackendHealthPortResponds(t *testing.T) {
	t.Parallel()
	leader := startNode(t, "n1")
	leader.health = blackholePort(t)
	formCluster("x", leader)
	leader.becomeLeader(2)
	leader.setHandler(func(ctx *fasthttp.RequestCtx) { _ = json.NewEncoder(ctx).Encode(leader.Report()) })

	cfg := config()
	cfg.Backends = []lb.Backend{{HTTP: leader.http}}
	bal := startBalancer(t, cfg)
	eventually(t, "the health port to be discovered", func() bool { return bal.Status().Backends[0].Health == leader.health })

	if got := bal.Status().Backends[0].State; got != "unchecked" {
		t.Errorf("backend state before its health port responds = %q, want \"unchecked\"", got)
	}
	if got := bal.readyz(t).status; got != http.StatusServiceUnavailable {
		t.Errorf("/readyz returned %d before the backend's health port responded, want 503", got)
	}
}

func TestPlaintextBalancerIsNotReadyIfNodesRequireTLS(t *testing.T) {
	t.Parallel()
	leader := startNode(t, "n1")
	leader.becomeLeader(2)
	leader.http = startServer(t, &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
		if leader.Report().TLS {
			writeError(ctx, http.StatusBadRequest, "https_only", "not-applied")
		}
	}}, nil)
	cfg := config(leader)
	cfg.HoldTimeout = 100 * time.Millisecond // requests are held once the node is out of rotation
	bal := startBalancer(t, cfg)
	bal.waitUntilReady(t)

	// Keep sending requests, because their rejections must not count as proof that the port works.
	leader.update(func(r *healthcheck.Report) { r.TLS = true })
	c := client(t)
	eventually(t, "/readyz to ask for certificates", func() bool {
		do(t, c, "GET", bal.url("/kv/a"), "")
		return strings.Contains(bal.Problem(), "set certs")
	})
}

// Time spent dialling counts towards the hold timeout, and the error reports how long the request
// actually waited.
func TestTimeoutErrorSaysHowLongRequestWaited(t *testing.T) {
	t.Parallel()
	cfg := config(startNodes(t)...)
	lb.Tune(&cfg).Discover = false
	cfg.ConnectTimeout = 200 * time.Millisecond
	cfg.HoldTimeout = 300 * time.Millisecond
	for i := range cfg.Backends {
		cfg.Backends[i].HTTP = blackholePort(t)
	}
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 3, "")

	resp := do(t, client(t), "GET", bal.url("/kv/a"), "")
	match := regexp.MustCompile(`within (\S+); the limit is 300ms \(--hold-timeout\)`).FindStringSubmatch(resp.body)
	if match == nil {
		t.Fatalf("read from unreachable backends: got %+v, want an error stating the time waited and its limit", resp)
	}
	if waited, err := time.ParseDuration(match[1]); err != nil || waited < 3*cfg.ConnectTimeout {
		t.Errorf("the error reports a wait of %s, want at least three connect timeouts", match[1])
	}

	for _, be := range bal.Status().Backends {
		if be.Requests != 1 {
			t.Errorf("backend %s was tried %d times, want once", be.ID, be.Requests)
		}
	}
}
