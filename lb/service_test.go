package lb_test

import (
	"bufio"
	"encoding/json"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// application starts a service whose backends answer GET with the status for the backend's index
// and the path. Their posts are counted.
func application(t *testing.T, backends int, status func(i int, path string) int) (cfg lb.Config, posts []atomic.Int64) {
	posts = make([]atomic.Int64, backends)
	cfg = config()
	cfg.Checks.Interval = 10 * time.Millisecond
	for i := range backends {
		addr := startServer(t, &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
			if ctx.IsPost() {
				posts[i].Add(1)
				return
			}
			ctx.SetStatusCode(status(i, string(ctx.Path())))
		}}, nil)
		cfg.Backends = append(cfg.Backends, lb.Backend{HTTP: addr})
	}
	return cfg, posts
}

// The settings decide whether a service has a leader, whatever its backends answer. Only the leader
// receives writes, or every backend of a service without one.
func TestServiceKinds(t *testing.T) {
	t.Parallel()
	always := func(status int) func(int, string) int { return func(int, string) int { return status } }
	profiles := func(_ int, path string) int {
		if strings.Count(path, "/") == 1 {
			return 200
		}
		return 404
	}
	elected := func(i int, path string) int {
		switch {
		case path == "/up", path == "/primary" && i == 0:
			return 200
		case path == "/primary":
			return 503
		}
		return 404
	}
	for name, c := range map[string]struct {
		status                  func(i int, path string) int
		primaryPath, healthPath string
		hasHealthPorts          bool
		kind                    string
		warnings                int
	}{
		"no such pages":             {status: always(404), kind: "plain"},
		"one page":                  {status: always(200), kind: "plain"},
		"errors for unknown paths":  {status: always(503), kind: "plain"},
		"profile pages":             {status: profiles, kind: "plain"},
		"a leader, but no settings": {status: elected, kind: "plain", warnings: 1},
		"primary path":              {status: elected, primaryPath: "/primary", kind: "leader"},
		"health ports":              {status: elected, hasHealthPorts: true, kind: "leader"},
		"health ports and path":     {status: profiles, hasHealthPorts: true, healthPath: "/up", kind: "plain"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg, posts := application(t, 3, c.status)
			cfg.Checks.PrimaryPath = c.primaryPath
			cfg.Checks.HealthPath = c.healthPath
			if c.hasHealthPorts {
				ports, _ := application(t, 3, c.status)
				for i, port := range ports.Backends {
					cfg.Backends[i].Health = port.HTTP
				}
			}
			p, logs := logged(t, cfg)
			leader := ""
			if c.kind == "leader" {
				leader = cfg.Backends[0].HTTP
			}
			p.settled(t, 3, leader)
			if kind := p.Status().Service.Kind; kind != c.kind {
				t.Errorf("kind = %q, want %q", kind, c.kind)
			}
			warnings := func() int { return logs.FilterMessageSnippet("--primary-path").Len() }
			eventually(t, "the warning", func() bool { return warnings() >= c.warnings })
			client := client(t)
			for range 6 {
				if r := do(t, client, "POST", p.url("/order"), "x"); r.status != 200 {
					t.Errorf("got %+v, want status 200", r)
				}
			}
			for i := range posts {
				if got, want := posts[i].Load() > 0, c.kind == "plain" || i == 0; got != want {
					t.Errorf("backend %d received a write: got %v, want %v", i, got, want)
				}
			}
			if warnings() != c.warnings {
				t.Errorf("%d warnings, want %d", warnings(), c.warnings)
			}
		})
	}
}

// Nodes are recognised whatever paths the settings name. A reload does not make them an application.
func TestNodesStayNodes(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	nodes[1].lead(2)
	cfg := config(nodes...)
	cfg.Checks.HealthPath = "/livez"
	p := start(t, cfg)
	p.settled(t, 3, "n2")
	web, _ := application(t, 1, func(int, string) int { return 404 })
	if err := p.Reload(web); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the application to be down", func() bool { return p.Status().Backends[0].State == "down" })
	if kind := p.Status().Service.Kind; kind != "dengine" {
		t.Errorf("kind = %q, want dengine", kind)
	}
}

// A plain service can have 200 backends, and all of them receive requests.
func TestManyBackends(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("the test checks 200 backends each second")
	}
	cfg, posts := application(t, 200, func(int, string) int { return 404 })
	cfg.Checks.Interval = time.Second
	p := start(t, cfg)
	p.settled(t, 200, "")
	next := watchPage(t, p)
	if history, state := next(), next(); history.TCP || state.Kind != "plain" || len(state.Nodes) != 200 {
		t.Errorf("the page gets %+v, and a state of kind %q with %d nodes", history, state.Kind, len(state.Nodes))
	}
	c := client(t)
	for range 2 * len(posts) {
		if r := do(t, c, "POST", p.url("/order"), "x"); r.status != 200 {
			t.Errorf("got %+v, want status 200", r)
		}
	}
	for i := range posts {
		if posts[i].Load() == 0 {
			t.Errorf("backend %d received no request", i)
		}
	}
	cfg.Backends = append(cfg.Backends, lb.Backend{HTTP: "127.0.0.1:1"})
	if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), "at most 200, not 201") {
		t.Errorf("201 backends: got %v, want an error that names the limit of 200", err)
	}
}

// A backend that breaks each connection may have executed the request. So a read is sent once more,
// and a write is not.
func TestBrokenRequestIsSentAgainOnce(t *testing.T) {
	t.Parallel()
	var received atomic.Int64
	cfg := config()
	for range 3 {
		addr := rawBackend(t, func(_ net.Conn, r *bufio.Reader) {
			if req, _, err := readRequest(r); err == nil && req.URL.Path == "/crash" {
				received.Add(1)
			}
		})
		cfg.Backends = append(cfg.Backends, lb.Backend{HTTP: addr, Health: startServer(t, &fasthttp.Server{Handler: func(*fasthttp.RequestCtx) {}}, nil)})
	}
	cfg.Checks.HealthPath = "/"
	p := start(t, cfg)
	p.settled(t, 3, "")
	for method, want := range map[string]int64{"GET": 2, "POST": 1} {
		received.Store(0)
		if r := do(t, client(t), method, p.url("/crash"), ""); r.status != 502 || received.Load() != want {
			t.Errorf("%s: sent %d times, want %d: %+v", method, received.Load(), want, r)
		}
	}
}

// When a client leaves, the backend can stop working on its request.
func TestBackendLearnsThatTheClientHasLeft(t *testing.T) {
	t.Parallel()
	for _, method := range []string{"GET", "POST"} {
		came, left := make(chan struct{}), make(chan struct{})
		p := start(t, foreign(t, rawBackend(t, func(_ net.Conn, r *bufio.Reader) {
			if _, _, err := readRequest(r); err == nil {
				close(came)
				_, _ = io.Copy(io.Discard, r)
				close(left)
			}
		})))
		c := dial(t, p.Addr())
		write(t, c, method+" /report HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n")
		<-came
		_ = c.Close()
		select {
		case <-left:
		case <-time.After(deadline):
			t.Errorf("%s: the connection to the backend stays open", method)
		}
	}
}

// A balancer that only knows the API ports of nodes learns their health ports.
func TestNodesByTheirAPIPorts(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	belong("x", nodes...)
	nodes[1].lead(2)
	cfg := config()
	for _, n := range nodes {
		n.answer(func(ctx *fasthttp.RequestCtx) {
			if string(ctx.Path()) != "/dengine/role" {
				ctx.SetBodyString(n.id)
			} else if err := json.NewEncoder(ctx).Encode(n.Report()); err != nil {
				t.Error(err)
			}
		})
		cfg.Backends = append(cfg.Backends, lb.Backend{HTTP: n.http})
	}
	p := start(t, cfg)
	p.settled(t, 3, "n2")
	eventually(t, "the health ports", func() bool {
		for i, be := range p.Status().Backends {
			if be.Health != nodes[i].health {
				return false
			}
		}
		return true
	})
	if s := p.Status().Service; s.Kind != "dengine" {
		t.Errorf("got %+v, want kind dengine", s)
	}
	if r := do(t, client(t), "PUT", p.url("/kv/a"), "x"); r.body != "n2" {
		t.Errorf("a write: got %+v, want body n2", r)
	}
}
