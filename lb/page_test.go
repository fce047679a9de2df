package lb_test

import (
	"bufio"
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

func TestStatusPageIsSmallAndSelfContained(t *testing.T) {
	t.Parallel()
	bal := startBalancer(t, config(startNode(t, "n1")))
	admin, c := "http://"+bal.AdminAddr(), client(t)

	page := do(t, c, "GET", admin+"/", "")
	if page.status != 200 {
		t.Fatalf("GET /: status = %d, want 200", page.status)
	}
	wantPrefix(t, "Content-Type", page.header.Get("Content-Type"), "text/html")

	policy := page.header.Get("Content-Security-Policy")
	wantPrefix(t, "Content-Security-Policy", policy, "default-src 'none'; ")
	wantNotContains(t, "Content-Security-Policy", policy, "unsafe", "http")

	total := len(page.body)
	link := regexp.MustCompile(`(?:src="|href="|from "\./)([^"]+)"`)
	files := link.FindAllStringSubmatch(page.body, -1)
	seen := make(map[string]bool)
	for i := 0; i < len(files); i++ {
		f := files[i]
		if seen[f[1]] {
			continue
		}
		seen[f[1]] = true

		resp := do(t, c, "GET", admin+"/"+f[1], "")
		files = append(files, link.FindAllStringSubmatch(resp.body, -1)...)
		if resp.status != 200 || resp.header.Get("Content-Type") == "" {
			t.Errorf("%s: got %+v, want status 200 with a Content-Type", f[1], resp)
		}
		total += len(resp.body)

		withoutNamespace := strings.ReplaceAll(resp.body, "http://www.w3.org/2000/svg", "")
		if regexp.MustCompile(`://\w`).MatchString(withoutNamespace) {
			t.Errorf("%s contains an external URL", f[1])
		}
	}
	wantAtLeast(t, "linked files", len(files), 3)
	if total > 200<<10 {
		t.Errorf("total page size = %d bytes, want at most 200 KiB", total)
	}

	for _, path := range []string{"/static/page.js", "/..%2flivepage.go", "/livepage.go"} {
		if resp := do(t, c, "GET", admin+path, ""); resp.status != 404 {
			t.Errorf("GET %s: got %+v, want status 404", path, resp)
		}
	}
	if resp := do(t, c, "POST", admin+"/", ""); resp.status != 405 {
		t.Errorf("POST to the status page: got %+v, want status 405", resp)
	}
}

// pageUpdate is one message in the live page's event stream.
type pageUpdate struct {
	TCP     bool
	Kind    string
	Leader  string
	StandIn string `json:"stand_in"`
	Nodes   []struct {
		Name, State string
		Served      [2]int
	}
	Events []pageEvent
	Sample *struct{ Reads, Writes, Held, Errors, Refused, Abandoned int }
	Slow   []struct{ Path string }
}

type pageEvent struct{ Kind, Node, From string }

// isStall reports whether e says that the balancer did not run, which a busy machine can cause at any time.
func isStall(e pageEvent) bool { return e.Kind == "stalled" }

// watchPage subscribes to the live page's event stream and returns a function that blocks until the
// next message.
func watchPage(t *testing.T, bal *testBalancer) func() pageUpdate {
	t.Helper()
	resp, err := client(t).Get("http://" + bal.AdminAddr() + "/events")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = resp.Body.Close() })

	lines := bufio.NewReader(resp.Body)
	return func() pageUpdate {
		t.Helper()
		for {
			line, err := lines.ReadString('\n')
			if err != nil {
				t.Fatal(err)
			}
			data, ok := strings.CutPrefix(line, "data: ")
			if !ok {
				continue
			}

			var m pageUpdate
			if err := json.Unmarshal([]byte(data), &m); err != nil {
				t.Fatal(err)
			}
			return m
		}
	}
}

// A connected viewer is told about the new leader and about writes. A viewer that connects later
// sees the failover in the history.
func TestStatusPageShowsFailover(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	nodes[0].becomeLeader(1)
	bal := startBalancer(t, config(nodes...))
	bal.waitForView(t, 3, "n1")
	next := watchPage(t, bal)
	for m := next(); m.Leader != "n1"; m = next() {
	}

	// The new leader's report overtakes the old one's.
	nodes[1].becomeLeader(2)
	eventually(t, "the takeover", func() bool { return bal.Status().Leader == "n2" })
	nodes[0].becomeFollower(2)
	do(t, client(t), "PUT", bal.url("/kv/a"), "x")

	changed, wrote := false, 0
	for !changed || wrote == 0 {
		m := next()
		for _, e := range m.Events {
			changed = changed || e.Kind == "leader" && e.Node == "n2" && e.From == "n1" && m.Leader == "n2"
			if e.Kind == "silent" {
				t.Errorf("the page says that %s stopped responding, but it only stepped down", e.Node)
			}
		}
		if m.Sample != nil {
			wrote += m.Sample.Writes
		}
	}

	history := slices.DeleteFunc(watchPage(t, bal)().Events, isStall)
	if n := len(history); n == 0 || history[n-1].From != "n1" {
		t.Errorf("history = %+v, want it to end with the failover from n1", history)
	}

	bal.stop()
	<-bal.done // connected viewers must not delay shutdown
}

func TestStatusPageNamesStandIn(t *testing.T) {
	t.Parallel()
	a, b := startMember(t, "a", "leader"), startMember(t, "b", "follower")
	bal := startBalancer(t, standInConfig(false, a, b))
	bal.waitForView(t, 2, "a")
	a.client.Close()
	a.health.Close()
	wantOK(t, do(t, client(t), "POST", bal.url("/"), "x"), "b")

	next := watchPage(t, bal)
	m := next()
	for m.Sample == nil {
		m = next()
	}
	wantEqual(t, "stand-in", m.StandIn, "b")
}

func TestStatusPageCountsEachNodesReadsAndWrites(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	nodes[1].becomeLeader(1)
	bal := startBalancer(t, config(nodes...))
	bal.waitForView(t, 3, "n2")
	next := watchPage(t, bal)

	c := client(t)
	for range 6 {
		do(t, c, "GET", bal.url("/kv/a"), "")
	}
	do(t, c, "PUT", bal.url("/kv/a"), "x")

	got := make(map[string][2]int)
	for total := 0; total < 7; {
		m := next()
		if m.Sample == nil {
			continue
		}
		for _, n := range m.Nodes {
			got[n.Name] = [2]int{got[n.Name][0] + n.Served[0], got[n.Name][1] + n.Served[1]}
			total += n.Served[0] + n.Served[1]
		}
	}

	wantEqual(t, "reads and writes of n1", got["n1"], [2]int{2, 0})
	wantEqual(t, "reads and writes of n2", got["n2"], [2]int{2, 1})
	wantEqual(t, "reads and writes of n3", got["n3"], [2]int{2, 0})
}

func TestStatusPageTellsRefusalsFromAnswers(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	bal := startBalancer(t, config(n))
	bal.waitForView(t, 1, "n1")
	next := watchPage(t, bal)

	statuses := []int{200, 404, 412, 401, 403, 413, 429, 500}
	for _, status := range statuses {
		n.setHandler(func(ctx *fasthttp.RequestCtx) { ctx.SetStatusCode(status) })
		wantEqual(t, "status", do(t, client(t), "PUT", bal.url("/kv/a"), "x").status, status)
	}

	// The counters are not read at the same instant, so take one more sample at the end.
	var writes, refused, served int
	for done := false; !done; {
		if m := next(); m.Sample != nil {
			done = writes+refused >= len(statuses)
			writes += m.Sample.Writes
			refused += m.Sample.Refused
			served += m.Nodes[0].Served[1]
		}
	}
	wantEqual(t, "refused writes", refused, 4)
	wantEqual(t, "other writes", writes, 4)
	wantEqual(t, "writes that the node served", served, 3)
	wantContains(t, "metrics", do(t, client(t), "GET", "http://"+bal.AdminAddr()+"/metrics", "").body,
		`dengine_lb_operations_total{class="write"} 8`)
}

// A client that stops waiting has had no response, but cancelling a long poll is normal.
func TestStatusPageCountsAbandonedRequests(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.update(func(r *healthcheck.Report) { r.Replica, r.Ready, r.Following = false, false, false })
	bal := startBalancer(t, config(n))
	next := watchPage(t, bal)

	for _, request := range []string{"GET /kv/a?wait=30s", "GET /kv/a", "DELETE /kv/a"} {
		c := dial(t, bal.Addr())
		write(t, c, request+" HTTP/1.1\r\nHost: localhost\r\n\r\n")
		eventually(t, request+" to be held", func() bool { return bal.Status().Held.Now == 1 })
		c.Close()
		eventually(t, request+" to be dropped", func() bool { return bal.Status().Held.Now == 0 })
	}

	abandoned, failed := sumLosses(next, 3)
	if abandoned != 2 {
		t.Errorf("abandoned attempts = %d, want 2", abandoned)
	}
	if failed != 0 {
		t.Errorf("failed requests = %d, want 0", failed)
	}
}

// A write that has reached a hung leader succeeds once the leader resumes, but only a client that is
// still waiting learns of that.
func TestStatusPageCountsWriteAbandonedAtHungLeader(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	bal := startBalancer(t, slowReadConfig(n))
	bal.waitForView(t, 1, "n1")
	next := watchPage(t, bal)
	hang := newGate(t)
	n.setHandler(func(*fasthttp.RequestCtx) { hang.wait() })

	patient := doAsync(client(t), "PUT", bal.url("/kv/a"), "x")
	impatient := dial(t, bal.Addr())
	write(t, impatient, "DELETE /kv/b HTTP/1.1\r\nHost: localhost\r\n\r\n")
	eventually(t, "both writes to reach the leader", func() bool { return hang.waiting.Load() == 2 })
	impatient.Close()

	for start := time.Now(); time.Since(start) < time.Second; {
		next() // the hang lasts for at least one sample
	}
	hang.release()
	await(t, patient)

	if abandoned, _ := sumLosses(next, 2); abandoned != 1 {
		t.Errorf("abandoned attempts = %d, want 1", abandoned)
	}
}

// sumLosses adds up the page's samples until they cover the given number of requests. It then reads
// one more, because the counters are not read at the same instant.
func sumLosses(next func() pageUpdate, requests int) (abandoned, failed int) {
	for done := false; !done; {
		if s := next().Sample; s != nil {
			done = requests <= 0
			requests -= s.Reads + s.Writes
			abandoned += s.Abandoned
			failed += s.Errors
		}
	}
	return abandoned, failed
}

// The page shows the id that a node reports, even if it was configured only by address. Learning
// the id must not show up as an event.
func TestStatusPageShowsIDsReportedByNodes(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	nodes[1].becomeLeader(1)
	cfg := config(nodes...)
	for i := range cfg.Backends {
		cfg.Backends[i].ID = ""
	}
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 3, "n2")

	next := watchPage(t, bal)
	m := next()
	for m.Leader == "" {
		m = next()
	}
	if m.Leader != "n2" {
		t.Errorf("leader on the status page = %q, want n2", m.Leader)
	}

	for _, e := range watchPage(t, bal)().Events {
		if e.Kind != "leader" && !isStall(e) {
			t.Errorf("history contains %+v, want only leader events", e)
		}
	}
}

func TestStatusPageLimitsViewersPerClientAddress(t *testing.T) {
	t.Parallel()
	bal := startBalancer(t, config(startNode(t, "n1")))
	for range 24 {
		watchPage(t, bal)()
	}

	if r := do(t, client(t), "GET", "http://"+bal.AdminAddr()+"/events", ""); r.status != 503 || r.code() != "too_many_viewers" {
		t.Errorf("GET /events with too many viewers: got %+v, want status 503 too_many_viewers", r)
	}

	other := dialWith(t, uniqueDialer(t), bal.AdminAddr())
	write(t, other, "GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
	if resp, err := http.ReadResponse(bufio.NewReader(other), nil); err != nil || resp.StatusCode != http.StatusOK {
		t.Errorf("GET /events from a different client address: got %+v, %v, want status 200", resp, err)
	}
}

// fakeLauncher serves a control socket and records the commands it receives.
type fakeLauncher struct {
	socket string
	mu     sync.Mutex
	got    []string
}

func (l *fakeLauncher) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/page" {
		_, _ = w.Write([]byte(`{"faults":{"n1":{"kind":"down","undo":["heal","start"]}}}`))
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.got = append(l.got, r.Method+" "+r.RequestURI)
	_, _ = w.Write([]byte(`{"message":"done"}`))
}

func (l *fakeLauncher) commands() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := strings.Join(l.got, ", ")
	l.got = nil
	return out
}

func startLauncher(t *testing.T) *fakeLauncher {
	t.Helper()
	l := &fakeLauncher{socket: filepath.Join(t.TempDir(), "s")}
	ln, err := net.Listen("unix", l.socket)
	if err != nil {
		t.Fatal(err)
	}

	srv := &http.Server{Handler: l}
	done := make(chan struct{})
	go func() { defer close(done); _ = srv.Serve(ln) }()
	t.Cleanup(func() { _ = srv.Close(); <-done })
	return l
}

// The buttons must work only from the page itself, and only with the token. No cross-site request
// may trigger them.
func TestStatusPageRejectsCrossSiteRequests(t *testing.T) {
	t.Parallel()
	l := startLauncher(t)
	cfg := config(startNode(t, "n1"))
	cfg.Control = lb.Control{Socket: l.socket, Token: "secret", Faults: true}
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "")
	_, port, _ := net.SplitHostPort(bal.AdminAddr())

	// press sends the request that a browser would send from a page at origin, and returns the
	// status code. host is the name under which the browser reaches this machine.
	press := func(method, path, host, origin, site, token string) string {
		headers := method + " " + path + " HTTP/1.1\r\nHost: " + host + "\r\nConnection: close\r\nContent-Length: 0\r\n"
		for name, value := range map[string]string{"Origin": origin, "Sec-Fetch-Site": site, "Authorization": token} {
			if value != "" {
				headers += name + ": " + value + "\r\n"
			}
		}

		resp := sendRaw(t, bal.AdminAddr(), headers+"\r\n")
		if len(resp) < 12 {
			t.Fatalf("%s %s: got %q, want a status line", method, path, resp)
		}
		return resp[9:12]
	}

	local, token := "localhost:"+port, "Bearer secret"
	evil := "evil.example:" + port
	const kill = "/nodes/n1/kill"
	for name, tt := range map[string]struct{ method, path, host, origin, site, token, want string }{
		"another website":       {"POST", kill, local, "http://evil.example", "cross-site", "", "403"},
		"cross-site with token": {"POST", kill, local, "http://evil.example", "cross-site", token, "403"},
		"another local port":    {"POST", kill, local, "http://localhost:1", "same-site", token, "403"},
		"different scheme":      {"POST", kill, local, "https://" + local, "cross-site", token, "403"},
		"a sandboxed frame":     {"POST", kill, local, "null", "cross-site", token, "403"},
		"DNS rebinding":         {"POST", kill, evil, "http://" + evil, "same-origin", token, "403"},
		"localhost as subdomain": {
			"POST", kill, "localhost.evil.example", "http://localhost.evil.example", "same-origin", token, "403",
		},
		"IP address as subdomain": {
			"POST", kill, "127.0.0.1.evil.example", "http://127.0.0.1.evil.example", "same-origin", token, "403",
		},
		"no origin":              {"POST", kill, local, "", "", token, "403"},
		"direct navigation":      {"POST", kill, local, "http://" + local, "none", token, "403"},
		"no token":               {"POST", kill, local, "http://" + local, "same-origin", "", "403"},
		"an empty token":         {"POST", kill, local, "http://" + local, "same-origin", "Bearer ", "403"},
		"truncated token":        {"POST", kill, local, "http://" + local, "same-origin", "Bearer secre", "403"},
		"an image":               {"GET", "/nodes/n1/kill", local, "", "same-origin", token, "405"},
		"a preflight":            {"OPTIONS", "/nodes/n1/kill", local, "http://evil.example", "cross-site", "", "405"},
		"unknown command":        {"POST", "/nodes/n1/remove", local, "http://" + local, "same-origin", token, "404"},
		"an old press":           {"POST", kill + "?seen=1000", local, "http://" + local, "same-origin", token, "409"},
		"not a node":             {"POST", "/nodes/lb/kill", local, "http://" + local, "same-origin", token, "404"},
		"encoded path traversal": {"POST", "/nodes/..%2f..%2fdown%3f/kill", local, "http://" + local, "same-origin", token, "404"},
		"path traversal":         {"POST", "/nodes/n1/../../down", local, "http://" + local, "same-origin", token, "404"},
	} {
		if got := press(tt.method, tt.path, tt.host, tt.origin, tt.site, tt.token); got != tt.want {
			t.Errorf("%s: status %s, want %s", name, got, tt.want)
		}
		if got := l.commands(); got != "" {
			t.Errorf("%s: the request sent command %s to the process launcher, want none", name, got)
		}
	}

	for path, want := range map[string]string{
		"/nodes/n1/kill":      "POST /processes/n1/kill",
		"/nodes/n1/pause":     "POST /processes/n1/pause",
		"/nodes/n1/partition": "POST /processes/n1/partition",
		"/nodes/n1/back":      "POST /processes/n1/heal, POST /processes/n1/start",
	} {
		for _, host := range []string{local, "127.0.0.1:" + port, "[::1]:" + port} {
			if got := press("POST", path, host, "http://"+host, "same-origin", token); got != "200" {
				t.Errorf("POST %s with Host %s: got status %s, want 200", path, host, got)
			}
			if got := l.commands(); got != want {
				t.Errorf("POST %s with Host %s sent commands %q to the process launcher, want %q", path, host, got, want)
			}
		}
	}

	// DNS rebinding must not allow another site to read the page either.
	for _, path := range []string{"/", "/events"} {
		if got := press("GET", path, evil, "", "same-origin", ""); got != "403" {
			t.Errorf("%s with an untrusted Host: got status %s, want 403", path, got)
		}
	}
}
