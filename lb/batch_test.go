package lb_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/valyala/fasthttp"
)

func TestBatchIsReplayedWhenLeaderHangs(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ nodeOutcome, wantOutcome string }{
		"all writes succeed":         {"", ""},
		"the replay rejects a write": {"not-applied", "unknown"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := startKeepers(t)
			p := k.start(t, config(k.nodes...))
			k.fail(k.nodes[0], fault{after: func(*fasthttp.RequestCtx) bool {
				k.elect(k.nodes[1], 3)
				<-t.Context().Done()
				return true
			}})
			k.fail(k.nodes[1], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				if tt.nodeOutcome != "" {
					ctx.Response.Header.Set("Dengine-Outcome", tt.nodeOutcome)
				}
				return true
			}})

			resp := do(t, client(t), "POST", p.url("/kv/batch"), "{}")
			if resp.status != 200 {
				t.Errorf("status = %d, want 200", resp.status)
			}
			if got := resp.header.Get("Dengine-Outcome"); got != tt.wantOutcome {
				t.Errorf("outcome = %q, want %q", got, tt.wantOutcome)
			}
			k.once(t, "/kv/batch", 2)
		})
	}
}

func TestBatchWaitsForLeaderUnlessFailFast(t *testing.T) {
	t.Parallel()
	k := startKeepers(t)
	cfg := config(k.nodes...)
	cfg.HoldTimeout = 5 * time.Minute
	p := k.start(t, cfg)
	k.nodes[0].follow(3)
	patient := async(client(t), "POST", p.url("/kv/batch"), "{}")
	eventually(t, "the batch to be held", func() bool { return p.Status().Held.Now == 1 })

	resp := do(t, client(t), "POST", p.url("/kv/batch?failfast"), "{}")
	if got := resp.header.Get("Dengine-Outcome"); got != "not-applied" {
		t.Errorf("outcome with failfast = %q, want not-applied", got)
	}

	k.elect(k.nodes[1], 4)
	if got := await(t, patient).status; got != 200 {
		t.Errorf("status without failfast = %d, want 200", got)
	}
	k.once(t, "/kv/batch", 1)
}

func TestBatchedOperationsAreCounted(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.lead(1)
	n.answer(func(ctx *fasthttp.RequestCtx) {
		if ctx.IsPost() {
			ctx.Response.Header.Set("Dengine-Operations", "40")
		}
	})
	cfg := config(n)
	cfg.AccessLog = filepath.Join(t.TempDir(), "access.log")
	p := start(t, cfg)
	p.settled(t, 1, "n1")

	c := client(t)
	do(t, c, "POST", p.url("/kv/batch"), "{}")
	do(t, c, "PUT", p.url("/kv/a"), "x")

	const want = `dengine_lb_operations_total{class="write"} 41`
	if !strings.Contains(do(t, c, "GET", "http://"+p.AdminAddr()+"/metrics", "").body, want+"\n") {
		t.Errorf("/metrics does not contain %s", want)
	}
	eventually(t, "the count in the access log", func() bool {
		log, err := os.ReadFile(cfg.AccessLog)
		return err == nil && strings.Contains(string(log), `"operations":40`)
	})
}
