package lb_test

import (
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/valyala/fasthttp"
)

// loseMajority makes n report what a node does once it is in a minority.
func (n *fakeNode) loseMajority() {
	n.update(func(r *healthcheck.Report) {
		r.Role, r.Primary, r.Replica, r.Following, r.Ready = healthcheck.RoleCandidate, false, false, false, false
	})
}

// waitForChecks waits until every backend has been checked.
func (bal *testBalancer) waitForChecks(t testing.TB) {
	t.Helper()
	for i := range bal.Status().Backends {
		eventually(t, "the first checks", func() bool { return bal.Status().Backends[i].State != "unchecked" })
	}
}

func TestOnlyEventualReadsAreServedWithoutMajority(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.loseMajority()
	cfg := config(n)
	cfg.HoldTimeout = 20 * time.Millisecond
	bal := startBalancer(t, cfg)
	bal.waitForChecks(t)
	c := client(t)

	wantOK(t, do(t, c, "GET", bal.url("/kv/a?consistency=eventual"), ""), "n1")
	wantOK(t, do(t, c, "GET", bal.url("/kv?prefix=a"), "", "Dengine-Consistency", "eventual"), "n1")
	wantOK(t, do(t, c, "POST", bal.url("/kv/get?max_staleness=1m&consistency=eventual"), `{"keys":["a"]}`), "n1")

	for _, path := range []string{"/kv/a", "/kv/a?xconsistency=eventual", "/orders?consistency=eventual"} {
		wantError(t, do(t, c, "GET", bal.url(path), ""), http.StatusServiceUnavailable, "no_backend")
	}
	overridden := do(t, c, "GET", bal.url("/kv/a?consistency=linearizable"), "", "Dengine-Consistency", "eventual")
	wantError(t, overridden, http.StatusServiceUnavailable, "no_backend")
	wantStatus(t, do(t, c, "GET", "http://"+bal.AdminAddr()+"/readyz", ""), http.StatusServiceUnavailable)
}

func TestEventualReadAvoidsFencedDrainedAndForeignNodes(t *testing.T) {
	t.Parallel()
	var nodes []*fakeNode
	for _, id := range []string{"survivor", "drained", "fenced", "foreign"} {
		n := startNode(t, id)
		n.loseMajority()
		n.update(func(r *healthcheck.Report) { r.Cluster = "ours" })
		nodes = append(nodes, n)
	}
	nodes[2].update(func(r *healthcheck.Report) { r.SucceededBy = "next" })
	nodes[3].update(func(r *healthcheck.Report) { r.Cluster = "theirs" })
	bal := startBalancer(t, config(nodes...))
	bal.waitForChecks(t)
	c := client(t)
	wantStatus(t, do(t, c, "POST", "http://"+bal.AdminAddr()+"/drain?backend=drained", ""), http.StatusAccepted)

	for range 2 * len(nodes) {
		wantOK(t, do(t, c, "GET", bal.url("/kv/a?consistency=eventual"), ""), "survivor")
	}
}

func TestRefusedEventualReadWaitsForReadyNode(t *testing.T) {
	t.Parallel()
	nodes := []*fakeNode{startNode(t, "n1"), startNode(t, "n2")}
	for _, n := range nodes {
		n.loseMajority()
		n.setHandler(func(ctx *fasthttp.RequestCtx) {
			ctx.SetStatusCode(http.StatusServiceUnavailable)
			ctx.SetBodyString(`{"error":"too_stale"}`)
		})
	}
	bal := startBalancer(t, config(nodes...))
	bal.waitForChecks(t)

	pending := doAsync(client(t), "GET", bal.url("/kv/a?consistency=eventual&max_staleness=1s"), "")
	eventually(t, "the read to be held", func() bool { return bal.Status().Held.Now == 1 })
	nodes[0].setHandler(nil)
	nodes[0].becomeLeader(2)

	wantOK(t, await(t, pending), "n1")
	wantEqual(t, "attempts on n1", nodes[0].hits.Load(), 2)
	wantEqual(t, "attempts on n2", nodes[1].hits.Load(), 1)
}

func TestEventualReadLeavesFrozenSurvivor(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.loseMajority()
	var frozen atomic.Bool
	n.setHandler(func(*fasthttp.RequestCtx) {
		frozen.Store(true)
		<-t.Context().Done()
	})
	checks := &healthcheck.Handler{Source: n, Done: t.Context().Done()}
	n.health = startServer(t, &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
		if frozen.Load() {
			_ = ctx.Conn().Close()
			return
		}
		checks.Serve(ctx)
	}}, nil)

	cfg := config(n)
	cfg.HoldTimeout = 20 * time.Millisecond
	bal := startBalancer(t, cfg)
	bal.waitForChecks(t)

	wantError(t, do(t, client(t), "GET", bal.url("/kv/a?consistency=eventual"), ""), http.StatusServiceUnavailable, "no_backend")
	wantEqual(t, "attempts", n.hits.Load(), 1)
}

func TestEventualReadAvoidsNodeThatLacksTokens(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.loseMajority()
	cfg := config(n)
	cfg.HoldTimeout = 20 * time.Millisecond
	cfg.Tokens = filepath.Join(t.TempDir(), "tokens")
	line, _, err := access.New("reader", "read:")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(cfg.Tokens, []byte(line+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	bal := startBalancer(t, cfg)
	bal.waitForChecks(t)

	wantError(t, do(t, client(t), "GET", bal.url("/kv/secret?consistency=eventual"), ""), http.StatusServiceUnavailable, "no_backend")
}
