package lb_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
)

// startSlowNode starts a leader whose requests all appear on the live page.
func startSlowNode(t *testing.T, needsTokens bool) *fakeNode {
	t.Helper()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	n.update(func(r *healthcheck.Report) { r.Tokens = needsTokens })
	n.setHandler(func(*fasthttp.RequestCtx) { time.Sleep(20 * time.Millisecond) })
	return n
}

// nextSlowPath returns the path of the next slow request on the live page.
func nextSlowPath(next func() pageUpdate) string {
	for {
		if slow := next().Slow; len(slow) > 0 {
			return slow[0].Path
		}
	}
}

func TestStatusPageShowsPathsOnlyOfOpenLocalCluster(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		needsTokens bool
		configure   func(*testing.T, *lb.Config)
		path, want  string
	}{
		"open":                {path: "/kv/sessions/c0ffee?a=b", want: "/kv/sessions/c0ffee"},
		"key":                 {needsTokens: true, path: "/kv/sessions/c0ffee", want: "/kv/…"},
		"route":               {needsTokens: true, path: "/c0ffee", want: "/…"},
		"balancer has tokens": {configure: requireTokens, path: "/reset/c0ffee", want: "/…"},
		"public admin port": {
			configure: func(_ *testing.T, cfg *lb.Config) { cfg.AdminListen = ":0" },
			path:      "/reset/c0ffee", want: "/…",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := config(startSlowNode(t, tc.needsTokens))
			if tc.configure != nil {
				tc.configure(t, &cfg)
			}
			bal := startBalancer(t, cfg)
			bal.waitForReaders(t, 1)
			next := watchPage(t, bal)

			do(t, client(t), "GET", bal.url(tc.path), "")

			wantEqual(t, "path in an update", nextSlowPath(next), tc.want)
			wantEqual(t, "path in the history", nextSlowPath(watchPage(t, bal)), tc.want)
		})
	}
}

func requireTokens(t *testing.T, cfg *lb.Config) {
	t.Helper()
	*cfg = serviceConfig(t, cfg.Backends[0].HTTP) // another service reports nothing about tokens
	cfg.Tokens = filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(cfg.Tokens, []byte("operator sha256:"+strings.Repeat("a", 64)+" admin\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestStatusPageHidesEarlierPathsOnceNodesNeedTokens(t *testing.T) {
	t.Parallel()
	n := startSlowNode(t, false)
	bal := startBalancer(t, config(n))
	bal.waitForView(t, 1, "n1")
	do(t, client(t), "GET", bal.url("/kv/c0ffee"), "")
	wantEqual(t, "path without tokens", nextSlowPath(watchPage(t, bal)), "/kv/c0ffee")

	n.update(func(r *healthcheck.Report) { r.Tokens, r.Term = true, 2 })
	eventually(t, "the new report", func() bool { return bal.Status().Term == 2 })

	wantEqual(t, "path with tokens", nextSlowPath(watchPage(t, bal)), "/kv/…")
}

// Until a node has answered, the balancer cannot know whether the cluster is protected.
func TestStatusPageHidesPathsWhileNoNodeIsUp(t *testing.T) {
	t.Parallel()
	addr := harness.FreePorts(t, 1)[0]
	cfg := config(&fakeNode{id: "n1", http: addr, health: addr})
	cfg.HoldTimeout = 20 * time.Millisecond
	bal := startBalancer(t, cfg)

	do(t, client(t), "GET", bal.url("/kv/c0ffee"), "")

	wantEqual(t, "path", nextSlowPath(watchPage(t, bal)), "/kv/…")
}
