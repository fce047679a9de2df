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

func (p *proxy) readyz(t testing.TB) reply {
	t.Helper()
	return do(t, client(t), "GET", "http://"+p.AdminAddr()+"/readyz", "")
}

// awaitReady waits until /readyz passes.
func (p *proxy) awaitReady(t testing.TB) {
	t.Helper()
	eventually(t, "the balancer to be ready", func() bool { return p.Problem() == "" })
}

// awaitNotReady waits until /readyz fails for the given reason.
func (p *proxy) awaitNotReady(t testing.TB, reason string) {
	t.Helper()
	eventually(t, "/readyz to report: "+reason, func() bool { return strings.Contains(p.Problem(), reason) })
	if r := p.readyz(t); r.status != http.StatusServiceUnavailable || r.code() != "not_ready" {
		t.Errorf("/readyz: got %+v, want 503 not_ready", r)
	}
}

// The balancer becomes ready once it has seen a leader. From then on, /readyz fails only if an
// outage lasts longer than a normal failover.
func TestReadyDuringAFailover(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	p := start(t, config(nodes...))
	p.settled(t, 3, "")
	if r := p.readyz(t); r.status != http.StatusServiceUnavailable {
		t.Errorf("/readyz before the first leader: got %+v, want 503", r)
	}

	nodes[0].lead(2)
	p.settled(t, 3, "n1")
	p.awaitReady(t)

	lost := time.Now()
	nodes[0].follow(3)
	p.awaitNotReady(t, "no leader")
	if took := time.Since(lost); took < 2*time.Second {
		t.Errorf("/readyz failed %v after the leader was lost, want at least 2s", took)
	}
}

// The balancer should detect blocked HTTP ports, and their recovery, without any client traffic.
func TestNotReadyWhileHTTPPortsAreBlocked(t *testing.T) {
	t.Parallel()
	for reason, blocked := range map[string]int{"no backend can serve reads": 3, "the leader cannot serve writes": 1} {
		t.Run(reason, func(t *testing.T) {
			t.Parallel()
			nodes := cluster(t)
			nodes[0].lead(2)
			cfg := config(nodes...)
			cfg.HoldTimeout = 100 * time.Millisecond
			p := start(t, cfg)
			p.settled(t, 3, "n1")

			for _, n := range nodes[:blocked] {
				n.isBlocked.Store(true)
			}
			p.awaitNotReady(t, reason)
			wantState(t, p.backend("n1"), "down", "client port")
			metrics := do(t, client(t), "GET", "http://"+p.AdminAddr()+"/metrics", "").body
			if line := regexp.MustCompile(`dengine_lb_backend_(up|leader)\{.*"n1"\} 1`).FindString(metrics); line != "" {
				t.Errorf("metrics contain %s, want 0", line)
			}

			for _, n := range nodes {
				n.isBlocked.Store(false)
			}
			eventually(t, "the balancer to be ready again", func() bool { return p.Problem() == "" })
		})
	}
}

// For other services, one failed dial is enough to start checking the client port.
func TestNotReadyWhileAServiceRefusesConnections(t *testing.T) {
	t.Parallel()
	for name, isTCP := range map[string]bool{"http": false, "tcp": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr := harness.FreePorts(t, 1)[0]
			cfg := foreign(t, addr)
			cfg.TCP = isTCP
			cfg.HoldTimeout = 100 * time.Millisecond
			ln, err := net.Listen("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			p := start(t, cfg)
			p.awaitReady(t)

			_ = ln.Close()
			raw(t, p.Addr(), "GET / HTTP/1.0\r\n\r\n")
			p.awaitNotReady(t, "the health port is responding but the client port is not")

			ln, err = net.Listen("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			defer ln.Close()
			eventually(t, "the balancer to be ready again", func() bool { return p.Problem() == "" })
		})
	}
}

func TestNotReadyUntilClientPortResponds(t *testing.T) {
	t.Parallel()
	leader := startNode(t, "n1")
	leader.lead(2)
	leader.http = silentPort(t)

	for name, cfg := range map[string]lb.Config{"node": config(leader), "another service": foreign(t, silentPort(t))} {
		p := start(t, cfg)
		p.hasReaders(t, 1)
		if got := p.readyz(t).status; got != http.StatusServiceUnavailable {
			t.Errorf("%s: /readyz = %d, want 503", name, got)
		}
	}
}

func TestNotReadyUntilDiscoveredHealthPortResponds(t *testing.T) {
	t.Parallel()
	leader := startNode(t, "n1")
	leader.health = silentPort(t)
	belong("x", leader)
	leader.lead(2)
	leader.answer(func(ctx *fasthttp.RequestCtx) { _ = json.NewEncoder(ctx).Encode(leader.Report()) })

	cfg := config()
	cfg.Backends = []lb.Backend{{HTTP: leader.http}}
	p := start(t, cfg)
	eventually(t, "the health port to be discovered", func() bool { return p.Status().Backends[0].Health == leader.health })

	if got := p.Status().Backends[0].State; got != "unchecked" {
		t.Errorf("state = %q, want unchecked", got)
	}
	if got := p.readyz(t).status; got != http.StatusServiceUnavailable {
		t.Errorf("/readyz = %d, want 503", got)
	}
}

func TestNotReadyOnceNodesRequireTLS(t *testing.T) {
	t.Parallel()
	leader := startNode(t, "n1")
	leader.lead(2)
	leader.http = startServer(t, &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
		if leader.Report().TLS {
			problem(ctx, http.StatusBadRequest, "https_only", "not-applied")
		}
	}}, nil)
	cfg := config(leader)
	cfg.HoldTimeout = 100 * time.Millisecond // requests are held once the node is out of rotation
	p := start(t, cfg)
	p.awaitReady(t)

	// Keep sending requests, because their rejections must not count as proof that the port works.
	leader.set(func(r *healthcheck.Report) { r.TLS = true })
	c := client(t)
	eventually(t, "/readyz to ask for certificates", func() bool {
		do(t, c, "GET", p.url("/kv/a"), "")
		return strings.Contains(p.Problem(), "set certs")
	})
}

// Time spent dialling counts towards the hold timeout, and the error reports how long the request
// actually waited.
func TestErrorReportsTheRealWait(t *testing.T) {
	t.Parallel()
	cfg := config(cluster(t)...)
	lb.Tune(&cfg).Discover = false
	cfg.ConnectTimeout = 200 * time.Millisecond
	cfg.HoldTimeout = 300 * time.Millisecond
	for i := range cfg.Backends {
		cfg.Backends[i].HTTP = silentPort(t)
	}
	p := start(t, cfg)
	p.settled(t, 3, "")

	r := do(t, client(t), "GET", p.url("/kv/a"), "")
	match := regexp.MustCompile(`within (\S+); the limit is 300ms \(--hold-timeout\)`).FindStringSubmatch(r.body)
	if match == nil {
		t.Fatalf("write: got %+v, want an error with the wait and the hold timeout", r)
	}
	if waited, err := time.ParseDuration(match[1]); err != nil || waited < 3*cfg.ConnectTimeout {
		t.Errorf("the error reports a wait of %s, want at least three connect timeouts", match[1])
	}

	for _, be := range p.Status().Backends {
		if be.Requests != 1 {
			t.Errorf("%s had %d attempts, want 1", be.ID, be.Requests)
		}
	}
}
