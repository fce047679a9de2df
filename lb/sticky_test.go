package lb_test

import (
	"fmt"
	"io"
	"net/http/cookiejar"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// namedBackends starts three backends that answer with their names. With a leader, a leads. stop
// ends a backend.
func namedBackends(t *testing.T, hasLeader bool) (cfg lb.Config, stop func(name string)) {
	cfg = config()
	if hasLeader {
		cfg.Checks.PrimaryPath = "/primary"
	}
	servers := make(map[string]*fasthttp.Server)
	for _, name := range []string{"a", "b", "c"} {
		servers[name] = &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
			ctx.SetBodyString(name)
			switch path := string(ctx.Path()); {
			case path != "/primary" && path != "/replica", hasLeader && (path == "/primary") == (name == "a"):
			default:
				ctx.SetStatusCode(404)
			}
		}}
		cfg.Backends = append(cfg.Backends, lb.Backend{ID: name, HTTP: startServer(t, servers[name], nil)})
	}
	return cfg, func(name string) {
		if err := servers[name].Shutdown(); err != nil {
			t.Error(err)
		}
	}
}

// With a cookie, each client stays at its backend. If the backend is lost, another one takes over
// for good.
func TestStickyCookie(t *testing.T) {
	t.Parallel()
	cfg, stop := namedBackends(t, false)
	cfg.Sticky = lb.StickyCookie
	p := start(t, cfg)
	p.settled(t, 3, "")
	used := make(map[string]bool)
	for i := 0; len(used) < 3; i++ {
		if i == 30 {
			t.Fatalf("30 clients use only the backends %v", used)
		}
		c := client(t)
		c.Jar, _ = cookiejar.New(nil)
		first := do(t, c, "POST", p.url("/login"), "x")
		if cookie := first.header.Get("Set-Cookie"); !strings.HasSuffix(cookie, "; Path=/; HttpOnly; SameSite=Lax") {
			t.Errorf("first response: got cookie %q, want Path=/, HttpOnly and SameSite=Lax", cookie)
		}
		for _, method := range []string{"GET", "POST", "GET", "PUT"} {
			if r := do(t, c, method, p.url("/account"), "", "Cookie", "theme=dark"); r.body != first.body || r.header.Get("Set-Cookie") != "" {
				t.Errorf("%s after a login at %s: got %+v, want the same backend and no new cookie", method, first.body, r)
			}
		}
		if used[first.body] = true; len(used) < 3 {
			continue
		}
		stop(first.body)
		next := do(t, c, "GET", p.url("/account"), "")
		if next.status != 200 || next.body == first.body || next.header.Get("Set-Cookie") == "" {
			t.Errorf("after the loss of %s: got %+v, want 200 from another backend, with a new cookie", first.body, next)
		}
		if r := do(t, c, "POST", p.url("/login"), ""); r.body != next.body {
			t.Errorf("%s answers after %s, want the same backend", r.body, next.body)
		}
	}
}

// Browsers send the sticky cookie wherever they send the cookies of the application.
func TestStickyCookieScope(t *testing.T) {
	t.Parallel()
	cfg := config()
	cfg.Sticky = lb.StickyCookie
	cfg.Backends = []lb.Backend{{HTTP: startServer(t, &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
		if scope := ctx.Request.Header.Peek("Scope"); scope != nil {
			ctx.Response.Header.Add("Set-Cookie", "session=secure; "+string(scope))
		}
	}}, nil)}}
	p := start(t, cfg)
	first := do(t, client(t), "GET", p.url("/"), "", "X-Forwarded-Proto", "https").header.Get("Set-Cookie")
	cookie, scope, _ := strings.Cut(first, "; Path=/; HttpOnly")
	if scope != "; Secure; SameSite=None" {
		t.Errorf("with HTTPS, the cookie is %q, want Secure and SameSite=None", first)
	}
	stale := strings.Split(cookie, "=")[0] + "=lost; "
	for theirs, want := range map[string]string{
		"Secure; SameSite=Strict":                       "",
		"secure;samesite=none; Max-Age=0":               "; secure;samesite=none",
		"Secure; Path=/app; SameSite=None; Partitioned": "; Secure; SameSite=None; Partitioned",
		"Domain=example.org; SameSite=Strict":           "; Domain=example.org",
	} {
		r := do(t, client(t), "GET", p.url("/"), "", "Scope", theirs, "Cookie", stale+cookie)
		got := strings.Join(r.header.Values("Set-Cookie")[1:], "\n")
		if strings.TrimPrefix(got, cookie+"; Path=/; HttpOnly") != want {
			t.Errorf("beside a cookie with %q, the balancer sets %q, want the scope %q", theirs, got, want)
		}
	}
}

// A sticky request waits for a connection to its backend, although others have free ones.
func TestStickyRequestsWait(t *testing.T) {
	t.Parallel()
	cfg, _ := namedBackends(t, false)
	cfg.Sticky, cfg.BackendConns, cfg.ConnectTimeout = lb.StickyCookie, 1, 20*time.Millisecond
	p := start(t, cfg)
	p.settled(t, 3, "")
	c := client(t)
	c.Jar, _ = cookiejar.New(nil)
	first := do(t, c, "GET", p.url("/"), "")
	upload, end := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		resp, err := c.Post(p.url("/"), "", upload)
		if err == nil {
			err = resp.Body.Close()
		}
		ended <- err
	}()
	if _, err := end.Write(make([]byte, 1<<20)); err != nil {
		t.Fatal(err)
	}
	second := async(c, "GET", p.url("/"), "")
	eventually(t, "the second request to wait", func() bool {
		select {
		case r := <-second: // the upload may not have reached the backend yet
			if r.body != first.body {
				t.Fatalf("%s answers after %s, want the same backend", r.body, first.body)
			}
			second = async(c, "GET", p.url("/"), "")
		default:
		}
		return p.Status().Held.Total > 0
	})
	_ = end.Close()
	if r := await(t, second); r.body != first.body {
		t.Errorf("%s answers after %s, want the same backend", r.body, first.body)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// In a service with a leader, only reads are sticky.
func TestStickyReads(t *testing.T) {
	t.Parallel()
	cfg, _ := namedBackends(t, true)
	cfg.Sticky = lb.StickyCookie
	p := start(t, cfg)
	p.settled(t, 3, "a")
	c := client(t)
	for first := (reply{body: "a"}); first.body == "a"; { // until a client reads at a replica
		c.Jar, _ = cookiejar.New(nil)
		first = do(t, c, "GET", p.url("/"), "")
		for range 3 {
			if r := do(t, c, "POST", p.url("/"), ""); r.body != "a" || r.header.Get("Set-Cookie") != "" {
				t.Errorf("a write: got %+v, want body a and no cookie", r)
			}
			if r := do(t, c, "GET", p.url("/"), ""); r.body != first.body {
				t.Errorf("%s answers after %s, want the same backend", r.body, first.body)
			}
		}
	}
}

// Behind proxies, the client's address is the last one that no trusted proxy has.
func TestStickyAddress(t *testing.T) {
	t.Parallel()
	cfg, stop := namedBackends(t, false)
	cfg.Sticky, cfg.TrustedProxies = lb.StickyAddress, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	p := start(t, cfg)
	p.settled(t, 3, "")
	c := client(t)
	backends := func() (out []string) {
		for i := range 30 {
			addr := fmt.Sprintf("10.0.0.%d", i)
			first := do(t, c, "GET", p.url("/"), "", "X-Forwarded-For", addr)
			for _, header := range []string{"1.2.3.4, " + addr, "unknown," + addr + " , 127.0.0.9"} {
				if r := do(t, c, "POST", p.url("/"), "", "X-Forwarded-For", header); r.body != first.body {
					t.Errorf("%s: %s answers, and %s before, want the same backend", header, r.body, first.body)
				}
			}
			out = append(out, first.body)
		}
		return out
	}
	before := backends()
	if all := strings.Join(before, ""); !strings.Contains(all, "a") || !strings.Contains(all, "b") || !strings.Contains(all, "c") {
		t.Errorf("30 clients use the backends %s, want each of a, b and c", all)
	}
	stop("b")
	for i, name := range backends() {
		if name != before[i] && before[i] != "b" || name == "b" {
			t.Errorf("client %d changes from %s to %s after the loss of b", i, before[i], name)
		}
	}
}
