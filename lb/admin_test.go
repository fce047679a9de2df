package lb_test

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/valyala/fasthttp"
)

func TestDrainRequiresAdminPermission(t *testing.T) {
	t.Parallel()
	lines, secrets := "", []string{""}
	for _, permission := range []string{"read:", "admin"} {
		line, secret, err := access.New(strings.TrimSuffix(permission, ":"), permission)
		if err != nil {
			t.Fatal(err)
		}
		lines, secrets = lines+line+"\n", append(secrets, secret)
	}

	cfg := config(startNode(t, "n1"))
	cfg.Tokens = filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(cfg.Tokens, []byte(lines), 0o600); err != nil {
		t.Fatal(err)
	}
	bal := startBalancer(t, cfg)

	for i, want := range []int{401, 403, 202} {
		resp := do(t, client(t), "POST", "http://"+bal.AdminAddr()+"/drain", "", "Authorization", "Bearer "+secrets[i])
		wantStatus(t, resp, want)
		wantEqual(t, "balancer is draining", bal.Status().Draining, want == 202)
	}
}

func TestDrainCompletesInFlightRequests(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	release := make(chan struct{})
	for _, n := range nodes {
		n.setHandler(func(ctx *fasthttp.RequestCtx) { <-release; ctx.SetBodyString("late") })
	}
	cfg := config(nodes...)
	cfg.DrainTimeout = 2 * waitTimeout
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 3, "")

	addr := bal.Addr()
	dial(t, addr)
	read := doAsync(client(t), "GET", bal.url("/kv/a"), "")
	held := doAsync(client(t), "PUT", bal.url("/kv/a"), "x")
	eventually(t, "both requests to arrive", func() bool { s := bal.Status(); return s.Held.Now == 1 && s.Requests.InFlight == 2 })

	bal.stop()
	waitUntilClosed(t, addr)
	if resp := do(t, client(t), "GET", "http://"+bal.AdminAddr()+"/readyz", ""); resp.status != 503 {
		t.Errorf("readyz while draining: got %+v, want status 503", resp)
	}

	nodes[0].becomeLeader(2)
	close(release)
	for _, ch := range []<-chan response{read, held} {
		wantOK(t, await(t, ch), "late")
	}

	<-bal.done // the idle connection must not delay shutdown
	if bal.err != nil {
		t.Errorf("Run() = %v, want nil", bal.err)
	}
}

func TestRemainingRequestsFailWhenDrainTimesOut(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	cfg := config(nodes...)
	cfg.DrainTimeout = 200 * time.Millisecond
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 3, "")

	held := doAsync(client(t), "PUT", bal.url("/kv/a"), "x")
	eventually(t, "the write to be held", func() bool { return bal.Status().Held.Now == 1 })

	hang := make(chan struct{})
	for _, n := range nodes {
		n.setHandler(func(*fasthttp.RequestCtx) { <-hang })
	}
	t.Cleanup(func() { close(hang) })
	hung := doAsync(client(t), "GET", bal.url("/kv/a"), "")
	eventually(t, "the read to be in flight", func() bool { return bal.Status().Requests.InFlight == 2 })

	bal.stop()
	if resp := await(t, held); resp.status != 503 || resp.code() != "no_leader" {
		t.Errorf("queued write after the drain timed out: got %+v, want status 503 no_leader", resp)
	}
	await(t, hung)
	<-bal.done
	if !errors.Is(bal.err, lb.ErrDrain) {
		t.Errorf("Run() = %v, want ErrDrain", bal.err)
	}
}

func TestBalancerFailsReadinessButServesDuringDrain(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	bal := startBalancer(t, config(n))
	bal.waitForView(t, 1, "n1")
	admin := "http://" + bal.AdminAddr()
	c := client(t)

	resp := do(t, c, "GET", admin+"/drain", "")
	wantStatus(t, resp, 405)
	wantHeader(t, resp, "Allow", "POST, DELETE")
	if r := do(t, c, "POST", admin+"/drain", "", "Origin", "http://evil"); r.status != 403 || r.code() != "forbidden" {
		t.Errorf("POST /drain from a browser: got %+v, want status 403 forbidden", r)
	}

	bal.waitUntilReady(t)
	if r := do(t, c, "GET", admin+"/readyz", ""); r.status != 200 {
		t.Errorf("/readyz before the drain: got %+v, want status 200", r)
	}

	if r := do(t, c, "POST", admin+"/drain", ""); r.status != 202 {
		t.Errorf("POST /drain: got %+v, want status 202", r)
	}
	if r := do(t, c, "GET", admin+"/readyz", ""); r.status != 503 || r.code() != "not_ready" {
		t.Errorf("/readyz after the drain: got %+v, want status 503 not_ready", r)
	}

	// An upstream balancer keeps sending new clients until it notices the drain.
	conn := dial(t, bal.Addr())
	write(t, conn, "GET /a HTTP/1.1\r\nHost: x\r\n\r\n")
	got, err := io.ReadAll(conn)
	if !strings.HasPrefix(string(got), "HTTP/1.1 200") || !strings.Contains(string(got), "Connection: close") {
		t.Errorf("new client after the drain: got %q, %v, want 200 with Connection: close", got, err)
	}
	if r := do(t, c, "GET", admin+"/livez", ""); r.status != 200 {
		t.Errorf("/livez while draining: got %+v, want status 200", r)
	}
}

// A drained backend stops receiving reads, but still receives writes as long as it is the leader.
func TestDrainedBackendReceivesNoReads(t *testing.T) {
	t.Parallel()
	cfg := config()
	cfg.Checks.PrimaryPath = "/primary"
	lb.Tune(&cfg).BackendIdleTimeout = 100 * time.Millisecond
	for _, name := range []string{"a", "b", "c"} {
		server := &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
			ctx.SetBodyString(name)
			otherRole := "/primary"
			if name == "a" {
				otherRole = "/replica"
			}
			if string(ctx.Path()) == otherRole {
				ctx.SetStatusCode(http.StatusServiceUnavailable)
			}
		}}
		cfg.Backends = append(cfg.Backends, lb.Backend{ID: name, HTTP: startServer(t, server, nil)})
	}

	bal := startBalancer(t, cfg)
	bal.waitForView(t, 3, "a")
	c, drain := client(t), "http://"+bal.AdminAddr()+"/drain"
	get := func() response { return do(t, c, "GET", bal.url("/"), "") }
	eventually(t, "backend a to serve a read", func() bool { return get().body == "a" })

	if resp := do(t, c, "POST", drain+"?backend=a", ""); resp.status != 202 || !strings.Contains(resp.body, `"state":"drained"`) {
		t.Errorf("request to drain backend a: got %+v, want status 202 with state drained", resp)
	}
	for range 6 {
		if resp := get(); resp.body == "a" {
			t.Error("the drained backend served a read")
		}
	}
	if resp := do(t, c, "POST", bal.url("/"), ""); resp.body != "a" {
		t.Errorf("write went to %q, want backend \"a\", which is drained but still the leader", resp.body)
	}
	eventually(t, "the drained backend's connections to close", func() bool { return bal.Status().Backends[0].Connections == 0 })

	for _, query := range []string{"?backend=", "?backend=d", "?backedn=b"} {
		wantStatus(t, do(t, c, "POST", drain+query, ""), 404)
		if bal.Status().Draining {
			t.Errorf("POST /drain%s drained the whole balancer, want the invalid query to have no effect", query)
		}
	}

	if resp := do(t, c, "DELETE", drain+"?backend=a", "", "Origin", "http://evil"); resp.status != 403 {
		t.Errorf("DELETE from a browser: got %+v, want status 403", resp)
	}
	if resp := do(t, c, "DELETE", drain+"?backend="+cfg.Backends[0].HTTP, ""); resp.status != 202 {
		t.Errorf("undraining the backend: got %+v, want status 202", resp)
	}
	eventually(t, "backend a to serve reads again", func() bool { return get().body == "a" })
}

func TestReloadKeepsConnections(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	for _, n := range nodes {
		n.becomeLeader(1)
	}
	cfg := config(nodes[0])
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	conn := dial(t, bal.Addr())
	r := bufio.NewReader(conn)
	put := func() string {
		write(t, conn, "PUT /a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
		resp, err := http.ReadResponse(r, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		return resp.Header.Get("Dengine-Node")
	}
	if got := put(); got != "n1" {
		t.Fatalf("write before the reload went to %q, want n1", got)
	}

	next := config(nodes[1])
	next.Limits.HeaderBytes = 2048
	next.Checks.Interval = 20 * time.Millisecond
	if err := bal.Reload(next); err != nil {
		t.Fatal(err)
	}
	bal.waitForView(t, 1, "n2")

	if got := put(); got != "n2" {
		t.Errorf("write after the reload went to %q, want n2", got)
	}
	got := sendRaw(t, bal.Addr(), "GET / HTTP/1.1\r\nHost: x\r\nA: "+strings.Repeat("a", 3000)+"\r\n\r\n")
	wantPrefix(t, "response to headers over the new limit", got, "HTTP/1.1 431")

	for name, configure := range map[string]func(*lb.Config){
		"listen":          func(c *lb.Config) { c.Listen = "127.0.0.1:1" },
		"admin-listen":    func(c *lb.Config) { c.AdminListen = "127.0.0.1:1" },
		"health interval": func(c *lb.Config) { c.Checks.Interval = 0 },
		"open":            func(c *lb.Config) { c.AccessLog = filepath.Join(t.TempDir(), "no", "such") },
	} {
		bad := config(nodes[2])
		configure(&bad)
		if err := bal.Reload(bad); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("Reload with an invalid configuration: want an error containing %q, got %v", name, err)
		}
	}
	if got := put(); got != "n2" {
		t.Errorf("after the invalid reloads, a write went to %q, want n2 as before", got)
	}
}

// To guard against DNS rebinding, both ports reject a Host header that is not in allowed-hosts.
func TestHostHeaderMustBeInAllowlist(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	cfg := config(n)
	cfg.AllowedHosts = []string{"localhost"}
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	for _, addr := range []string{bal.Addr(), bal.AdminAddr()} {
		for host, want := range map[string]string{"localhost": "HTTP/1.1 200", "evil.example": "HTTP/1.1 403"} {
			got := sendRaw(t, addr, "GET /status HTTP/1.1\r\nConnection: close\r\nHost: "+host+"\r\n\r\n")
			if !strings.HasPrefix(got, want) {
				t.Errorf("request to %s with Host %s: got %q, want %s", addr, host, got, want)
			}
		}
	}
}

func TestAccessLogIsWrittenAndCanBeRotated(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	n.setHandler(func(ctx *fasthttp.RequestCtx) {
		if string(ctx.Path()) == "/bad" {
			ctx.SetStatusCode(500)
		}
		ctx.SetBodyString("12345")
	})

	cfg := config(n)
	path := filepath.Join(t.TempDir(), "access.log")
	cfg.AccessLog = path
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	c := client(t)
	for range 2 {
		do(t, c, "PUT", bal.url("/kv/a?x=1"), "x")
	}
	do(t, c, "GET", bal.url("/bad"), "")

	var lines [][]byte
	eventually(t, "three access log entries", func() bool {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		lines = bytes.Split(bytes.TrimSpace(b), []byte("\n"))
		return len(lines) == 3
	})

	type entry struct {
		Time, Client, Method, Path, Class, Backend string
		Status, Bytes, Attempts                    int
		Duration, Held                             float64
	}
	var line entry
	if err := json.Unmarshal(lines[0], &line); err != nil {
		t.Fatalf("access log line %s is not valid JSON: %v", lines[0], err)
	}
	want := entry{
		Method: "PUT", Path: "/kv/a", Class: "write", Backend: "n1", Status: 200, Bytes: 5, Attempts: 1,
		Time: line.Time, Client: line.Client, Duration: line.Duration, Held: line.Held, // these vary between runs
	}
	if diff := cmp.Diff(want, line); diff != "" {
		t.Errorf("access log entry mismatch (-want +got):\n%s", diff)
	}

	wantPrefix(t, "logged client", line.Client, "127.0.0.1:")
	if line.Duration <= 0 {
		t.Errorf("logged duration = %v, want a positive value", line.Duration)
	}
	if line.Time == "" {
		t.Error("access log entry has no timestamp")
	}
	wantContains(t, "entry for the failed request", string(lines[2]), `"status":500`)

	// Simulate log rotation: after a rename, reloading should create a new file.
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}
	if err := bal.Reload(cfg); err != nil {
		t.Fatal(err)
	}
	do(t, c, "GET", bal.url("/bad"), "")
	eventually(t, "a line in the new file", func() bool {
		b, err := os.ReadFile(path)
		return err == nil && bytes.Contains(b, []byte("/bad"))
	})
}

func TestAdminPortServesStatusAndMetrics(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	nodes[0].becomeLeader(7)
	cfg := config(nodes...)
	cfg.Version = "v1.2.3"
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 3, "n1")

	c := client(t)
	do(t, c, "PUT", bal.url("/kv/a"), "x")
	do(t, c, "GET", bal.url("/kv/a"), "")

	admin := "http://" + bal.AdminAddr()
	var s lb.Status
	if err := json.Unmarshal([]byte(do(t, c, "GET", admin+"/status", "").body), &s); err != nil {
		t.Fatal(err)
	}
	wantEqual(t, "version in /status", s.Version, "v1.2.3")
	wantEqual(t, "leader in /status", s.Leader, "n1")
	wantEqual(t, "term in /status", s.Term, 7)
	wantEqual(t, "Requests.Reads", s.Requests.Reads, 1)
	wantEqual(t, "Requests.Writes", s.Requests.Writes, 1)
	if s.Since.IsZero() {
		t.Error("/status does not report the balancer's start time")
	}
	if len(s.Backends) != 3 {
		t.Fatalf("got %d backends, want 3", len(s.Backends))
	}

	be := s.Backends[0]
	wantEqual(t, "Backends[0].ID", be.ID, "n1")
	wantEqual(t, "Backends[0].Leader", be.Leader, true)
	wantEqual(t, "Backends[0].Up", be.Up, true)
	wantEqual(t, "Backends[0].Ready", be.Ready, true)
	wantEqual(t, "Backends[0].Role", be.Role, "leader")
	wantEqual(t, "Backends[0].Term", be.Term, 7)
	wantAtLeast(t, "Backends[0].Requests", be.Requests, 1)

	r := do(t, c, "GET", admin+"/metrics", "")
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(r.body))
	if err != nil {
		t.Fatalf("parsing /metrics: %v", err)
	}

	for _, name := range []string{
		"dengine_lb_requests_total", "dengine_lb_held_requests", "dengine_lb_backend_up",
		"dengine_lb_request_duration_seconds", "dengine_lb_retries_total",
		"go_goroutines", "go_gc_heap_live_bytes", "process_open_fds", "process_resident_memory_bytes",
	} {
		if families[name] == nil {
			t.Errorf("metric %s is missing", name)
		}
	}
	for _, line := range []string{
		`dengine_lb_requests_total{class="write",code="2xx"} 1`,
		`dengine_lb_backend_leader{address="` + nodes[0].http + `",backend="n1"} 1`,
		`dengine_lb_build_info{goversion="` + runtime.Version() + `",version="v1.2.3"} 1`,
	} {
		if !strings.Contains(r.body, line+"\n") {
			t.Errorf("/metrics does not contain %s", line)
		}
	}
	if !strings.HasPrefix(r.header.Get("Content-Type"), "text/plain") {
		t.Errorf("metrics: got %s, want Content-Type text/plain", r.header)
	}

	if r := do(t, c, "GET", admin+"/nothing", ""); r.status != 404 || r.code() != "not_found" {
		t.Errorf("unknown path: got %+v, want status 404 not_found", r)
	}
	resp := do(t, c, "POST", admin+"/status", "")
	wantStatus(t, resp, 405)
	wantHeader(t, resp, "Allow", "GET, HEAD, OPTIONS")
}

func TestValidateIdentifiesInvalidField(t *testing.T) {
	t.Parallel()
	if err := lb.DefaultConfig().Validate(); err != nil {
		t.Fatalf("default configuration is invalid: %v", err)
	}

	for want, configure := range map[string]func(*lb.Config){
		`listen "x"`:                       func(c *lb.Config) { c.Listen = "x" },
		`admin-listen "x:99999"`:           func(c *lb.Config) { c.AdminListen = "x:99999" },
		"backends: at least one is":        func(c *lb.Config) { c.Backends = nil },
		`backend "127.0.0.1:0"`:            func(c *lb.Config) { c.Backends[0].HTTP = "127.0.0.1:0" },
		`backend health "y"`:               func(c *lb.Config) { c.Backends[0].Health = "y" },
		`backend "127.0.0.1:8081": specif`: func(c *lb.Config) { c.Backends[1].HTTP = c.Backends[0].HTTP },
		`backend id "n1"`:                  func(c *lb.Config) { c.Backends[1].ID = "n1" },
		"hold timeout: must be at least 0": func(c *lb.Config) { c.HoldTimeout = -1 },
		"drain timeout: must be at least":  func(c *lb.Config) { c.DrainTimeout = 0 },
		`read path "POST"`:                 func(c *lb.Config) { c.ReadPaths = []string{"POST"} },
		"health timeout 0s":                func(c *lb.Config) { c.Checks.Timeout = 0 },
		"max header bytes":                 func(c *lb.Config) { c.Limits.HeaderBytes = 0 },
	} {
		cfg := lb.DefaultConfig()
		configure(&cfg)
		if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Validate() = %v, want an error containing %q", err, want)
		}
	}
}

func TestConstructorClosesListenersOnError(t *testing.T) {
	t.Parallel()
	taken := listen(t)
	cfg := config(startNode(t, "n1"))
	cfg.Listen = harness.FreePorts(t, 1)[0]
	cfg.AdminListen = taken.Addr().String()
	if _, err := lb.New(cfg, nopLogger{}.zap()); err == nil || !strings.Contains(err.Error(), "listen for operators") {
		t.Errorf("New returned %v although the admin port is in use, want a \"listen for operators\" error", err)
	}

	cfg.AdminListen = "127.0.0.1:0"
	b, err := lb.New(cfg, nopLogger{}.zap())
	if err != nil {
		t.Fatal(err)
	}

	addr := b.Addr()
	for range 2 {
		if err := b.Close(); err != nil {
			t.Error(err)
		}
	}
	if c, err := net.Dial("tcp", addr); err == nil {
		_ = c.Close()
		t.Error("the client port is still open after Close")
	}
}
