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
			dc := startDedupCluster(t)
			bal := dc.startBalancer(t, config(dc.nodes...))
			dc.setFault(dc.nodes[0], fault{after: func(*fasthttp.RequestCtx) bool {
				dc.elect(dc.nodes[1], 3)
				<-t.Context().Done()
				return true
			}})
			dc.setFault(dc.nodes[1], fault{after: func(ctx *fasthttp.RequestCtx) bool {
				if tt.nodeOutcome != "" {
					ctx.Response.Header.Set("Dengine-Outcome", tt.nodeOutcome)
				}
				return true
			}})

			resp := do(t, client(t), "POST", bal.url("/kv/batch"), "{}")
			if resp.status != 200 {
				t.Errorf("batch sent to a hung leader: status = %d, want 200", resp.status)
			}
			if got := resp.header.Get("Dengine-Outcome"); got != tt.wantOutcome {
				t.Errorf("batch sent to a hung leader: Dengine-Outcome = %q, want %q", got, tt.wantOutcome)
			}
			dc.checkExecutedOnce(t, "/kv/batch", 2)
		})
	}
}

func TestBatchWaitsForLeaderUnlessFailFastIsSet(t *testing.T) {
	t.Parallel()
	checkBatchWaitsForLeader(t, "/kv/batch")
	checkBatchWaitsForLeader(t, "/kv/batch?failfast=false")
}

func checkBatchWaitsForLeader(t *testing.T, target string) {
	dc := startDedupCluster(t)
	cfg := config(dc.nodes...)
	cfg.HoldTimeout = 5 * time.Minute
	bal := dc.startBalancer(t, cfg)
	dc.nodes[0].becomeFollower(3)
	pending := doAsync(client(t), "POST", bal.url(target), "{}")
	eventually(t, "the batch to be held", func() bool { return bal.Status().Held.Now == 1 })

	for _, query := range []string{"failfast", "failfast=", "failfast=true"} {
		resp := do(t, client(t), "POST", bal.url("/kv/batch?"+query), "{}")
		if got := resp.header.Get("Dengine-Outcome"); got != "not-applied" {
			t.Errorf("batch sent with %s and no leader: Dengine-Outcome = %q, want not-applied", query, got)
		}
	}

	dc.elect(dc.nodes[1], 4)
	if got := await(t, pending).status; got != 200 {
		t.Errorf("batch that waited for a leader: status = %d, want 200", got)
	}
	dc.checkExecutedOnce(t, "/kv/batch", 1)
}

func TestMetricsCountEachOperationInBatch(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	n.setHandler(func(ctx *fasthttp.RequestCtx) {
		if ctx.IsPost() {
			ctx.Response.Header.Set("Dengine-Operations", "40")
		}
	})
	cfg := config(n)
	cfg.AccessLog = filepath.Join(t.TempDir(), "access.log")
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	c := client(t)
	do(t, c, "POST", bal.url("/kv/batch"), "{}")
	do(t, c, "PUT", bal.url("/kv/a"), "x")

	const want = `dengine_lb_operations_total{class="write"} 41`
	if !strings.Contains(do(t, c, "GET", "http://"+bal.AdminAddr()+"/metrics", "").body, want+"\n") {
		t.Errorf("/metrics does not contain %s", want)
	}
	eventually(t, "the batch size to appear in the access log", func() bool {
		log, err := os.ReadFile(cfg.AccessLog)
		return err == nil && strings.Contains(string(log), `"operations":40`)
	})
}
